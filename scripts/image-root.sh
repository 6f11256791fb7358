#!/usr/bin/env bash
# Collects the files of the container image in a new folder: the server and its tools.
#
#   scripts/image-root.sh BINARY FOLDER
set -euo pipefail
# shellcheck source=scripts/release/common.sh
source "$(dirname "$0")/release/common.sh"

binary=$1 root=$2
mkdir -p "$root"/{etc/ssl/certs,usr/local/bin,var/etcd,var/lib/etcd,tmp}
strip_binary "$binary" "$root/usr/local/bin/quorate"
for name in etcd etcdctl etcdutl; do
    ln -s quorate "$root/usr/local/bin/$name"
done
# A binary that is not static needs the loader and its libraries. The image has no ld.so.cache, so they
# all go beside libc, even one from the directory of another compiler.
if ! is_static "$binary"; then
    needed=$(ldd "$binary")
    beside_libc=$root$(dirname "$(awk '$1 ~ /^libc\.so/ { print $3 }' <<<"$needed")")
    mkdir -p "$beside_libc"
    awk '$2 == "=>" { print $3 }' <<<"$needed" | xargs cp --dereference -t "$beside_libc"
    awk '$1 ~ /^\// { print $1 }' <<<"$needed" | xargs cp --dereference --parents -t "$root"
fi
# Authorities that clients and members are checked with if the configuration names none.
cp --dereference /etc/ssl/certs/ca-certificates.crt "$root/etc/ssl/certs/"

printf '%s\n' 'root:x:0:0::/:/' 'etcd:x:10001:10001::/var/lib/etcd:/' >"$root/etc/passwd"
printf '%s\n' 'root:x:0:' 'etcd:x:10001:' >"$root/etc/group"
# Any user may run the container. The member makes its own directory in these, for that user alone.
chmod 0777 "$root"/var/{etcd,lib/etcd}
chmod 1777 "$root/tmp"

# Paths that Compose files for Bitnami's image use; see docs/migrate/bitnami.md. A new named volume
# inherits the mode of its mount point. The two shell names run only one simple command.
mkdir -p "$root"/{bin,bitnami/etcd/data,opt/bitnami/{etcd/bin,scripts/etcd}}
chmod 0777 "$root"/bitnami/etcd{,/data}
for name in bin/{sh,bash} opt/bitnami/{etcd/bin/etcd{,ctl,utl},scripts/etcd/{run,healthcheck}.sh}; do
    ln -sr "$root/usr/local/bin/quorate" "$root/$name"
done
