#!/usr/bin/env bash
# Runs a command as root under Debian's x86-64 kernel in QEMU, with only cgroup v2, and returns its
# exit status. Needs `scripts/install-peers.sh FOLDER guest`.
#
#   scripts/guest.sh [-f ext4|xfs|btrfs] [-d IMAGE] [-p PORT] COMMAND...
#
#   -f  the file system of the guest's disk, which is mounted at $TMPDIR (default: ext4)
#   -d  keeps the disk in this file, which is created if it does not exist
#   -p  forwards this port of 127.0.0.1 to the guest's port 2379; the guest can reach no network
#
# The guest sees this machine's files read-only, and gets the QUORATE_ variables. SIGTERM is a power
# failure: the guest loses its page cache. The CPU is emulated, so do not measure time in the guest.
set -euo pipefail

die() { echo "guest.sh: $*" >&2 && exit 2; }
usage='usage: scripts/guest.sh [-f ext4|xfs|btrfs] [-d IMAGE] [-p PORT] COMMAND...'

file_system=ext4 image='' port=''
while getopts f:d:p: option; do
    case $option in
        f) file_system=$OPTARG ;;
        d) image=$OPTARG ;;
        p) port=$OPTARG ;;
        *) die "$usage" ;;
    esac
done
shift $((OPTIND - 1))
[[ $# -gt 0 && $file_system =~ ^(ext4|xfs|btrfs)$ && $port =~ ^[0-9]*$ ]] || die "$usage"

peers=$(realpath -m "${QUORATE_PEERS:-$(dirname "$0")/../target/peers}")
tools=$peers/guest
[[ -e $tools/vmlinuz ]] || die "no kernel; run scripts/install-peers.sh $peers guest"

work=$(mktemp -d)
trap '{ jobs -p | xargs -r kill -KILL || true; wait; } 2>/dev/null; rm -rf "$work"' EXIT
trap 'exit 143' TERM

image=${image:-$work/disk}
if [[ ! -e $image ]]; then
    truncate --size 2G "$image"
    "$tools/bin/mkfs.$file_system" -q "$image"
fi

cp -r "$tools/initrd" "$work/root"
{
    for name in PATH "${!QUORATE_@}"; do printf 'export %s=%q\n' "$name" "${!name}"; done
    printf 'cd %q && exec' "$PWD"
    printf ' %q' "$@"
} >"$work/root/command"

# The kernel passes $file_system from its command line. A failure here ends the guest.
cat >"$work/root/init" <<'END'
#!/bin/busybox sh
set -e
/bin/busybox --install -s /bin
# The emulated CPU lacks the instructions of some optional modules.
for module in /modules/common/* "/modules/$file_system"/*; do insmod "$module" 2>/dev/null || true; done

mkdir /host
mount -t 9p -o ro,trans=virtio,cache=loose,msize=512000 host /host
cd /host
mount -t proc proc proc
mount -t sysfs sysfs sys
mount -t devtmpfs devtmpfs dev
mount -t tmpfs tmpfs run
mkdir dev/shm run/disk
mount -t tmpfs tmpfs dev/shm
ln -s /proc/self/fd dev/fd
mount -t "$file_system" dev/vda run/disk
chmod 1777 run/disk

# As in a login session under systemd: in a leaf, which cannot give controllers to children.
groups=sys/fs/cgroup
mount -t cgroup2 -o nsdelegate cgroup2 $groups
mkdir -p $groups/user.slice/session.scope
for group in $groups $groups/user.slice; do echo '+cpu +memory +pids' >$group/cgroup.subtree_control; done
echo $$ >$groups/user.slice/session.scope/cgroup.procs

ip link set lo up
ip link set eth0 up
ip address add 10.0.2.15/24 dev eth0

cp /command /bin/busybox run
export TMPDIR=/run/disk
exec switch_root /host /bin/sh -c '/bin/bash /run/command; echo $? >/dev/ttyS1; /run/busybox poweroff -f'
END
chmod +x "$work/root/init"
(cd "$work/root" && find . | bin/busybox cpio -o -H newc 2>/dev/null) >"$work/initrd"

# The host itself does not fail, so it need not sync the image (cache=unsafe).
"$tools/bin/qemu-system-x86_64" -L "$tools/root/usr/share/qemu" -L "$tools/root/usr/share/seabios" \
    -accel tcg -cpu Westmere -smp 1 -m 2048 -nodefaults -display none -no-reboot \
    -serial stdio -serial "file:$work/status" -kernel "$tools/vmlinuz" -initrd "$work/initrd" \
    -append "console=ttyS0 quiet panic=-1 mitigations=off no_timer_check cryptomgr.notests cgroup_no_v1=all file_system=$file_system" \
    -virtfs local,path=/,mount_tag=host,security_model=none,readonly=on,multidevs=remap \
    -drive "file=${image//,/,,},format=raw,if=virtio,cache=unsafe" \
    -netdev "user,id=net,restrict=on${port:+,hostfwd=tcp:127.0.0.1:$port-:2379}" \
    -device virtio-net-pci,netdev=net,romfile= </dev/null &
wait $!

[[ -s $work/status ]] || die 'the guest ended before the command did'
exit "$(tr -d '\r' <"$work/status")"
