#!/usr/bin/env bash
# Writes crates/testing/conformance/tests/fixtures/managed-N.tar.gz, which every later version must open:
#
#   scripts/make-managed-fixture.sh BINARY N
#
#   m/               the directory of `quorate init --dir` after a CA rotation and `kill -9`
#   shop/, revoked/  the files of a valid and of a revoked client certificate
#   token.txt        an unused join token
#
# The keys are created for the fixture and protect nothing. It needs ip and util-linux.
set -euo pipefail
[[ $# == 2 ]] || { echo 'usage: scripts/make-managed-fixture.sh BINARY N' >&2; exit 2; }
if [[ -z ${QUORATE_FIXTURE_NAMESPACE:-} ]]; then
    exec env -i PATH="$PATH" QUORATE_FIXTURE_NAMESPACE=1 unshare --map-root-user --net "$0" "$@"
fi
ip link set lo up

binary=$(realpath "$1")
fixture=$(realpath "$(dirname "$0")/..")/crates/testing/conformance/tests/fixtures/managed-$2.tar.gz
[[ ! -e $fixture ]] || { echo "$fixture exists, and a fixture never changes" >&2; exit 1; }
work=$(realpath "$(mktemp -d)")
trap 'jobs -p | xargs -r kill -9; wait; rm -rf "$work"' EXIT
cd "$work"

"$binary" init --dir m --address 127.0.0.1 --client-port 12379 --peer-port 12380 >log &
timeout 60 sh -c 'until grep -qs "is ready" log; do sleep 0.1; done'
export QUORATE_ETCDCTL_CONF=$work/m/etcdctl.conf
"$binary" cert rotate-ca
"$binary" token create >token.txt
for name in shop revoked; do "$binary" cert issue $name --readwrite /$name/ --ttl 3650d; done
"$binary" cert revoke revoked
"$binary" etcdctl put /shop/a b
kill -9 $!
wait
sed -i "s|$work|/FIXTURE|" m/etcd.conf m/etcdctl.conf
tar --sparse --sort=name --numeric-owner -czf "$fixture" m shop revoked token.txt
