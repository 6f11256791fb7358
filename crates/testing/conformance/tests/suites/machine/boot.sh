#!/usr/bin/env bash
# Boots systemd as on a machine of its own: with its own processes, network and control groups, and with the files of this
# machine under an overlay in memory. Nothing outside changes, and everything ends with this process.
#
#   boot.sh CONTROL-GROUP FOLDER
#
# CONTROL-GROUP is a new group of version 2, FOLDER an empty one where the files are mounted.
# If SHARED names a directory, the machine can write to it at /mnt/backup.
set -euo pipefail

if [[ ${3:-} != inside ]]; then
    echo $$ >"$1/cgroup.procs"
    exec unshare --cgroup --mount --net --uts --ipc --pid --fork --kill-child "$0" "$1" "$2" inside
fi

cd "$2"
mount -t tmpfs -o mode=755,size=1g tmpfs .
cd "$2"
mkdir upper work root
mount -t overlay -o "lowerdir=/,upperdir=$PWD/upper,workdir=$PWD/work" overlay root
cd root

# No service of this machine starts, only the one that is tested.
rm -rf etc/fstab etc/systemd/system/* lib/systemd/system/*.wants lib/systemd/system-generators/*
printf '[Unit]\nDefaultDependencies=no\n' >etc/systemd/system/empty.target
# Packages behave as on a new machine: they start services, ask about changed files, and come from no archive.
rm -rf usr/sbin/policy-rc.d etc/dpkg/dpkg.cfg.d/* etc/apt/{apt.conf.d,sources.list.d}/* etc/apt/sources.list
echo force-unsafe-io >etc/dpkg/dpkg.cfg.d/in-memory
# The index of the manual pages would take seconds after each package.
rm -f var/lib/man-db/auto-update
hostname walkthrough
# The overlay omits mounts, so under Docker it would show the empty file below the container's own.
rm -f etc/hosts
printf '127.0.0.1 localhost\n::1 localhost ip6-localhost ip6-loopback\n' >etc/hosts
ip link set lo up

mount -t proc proc proc
mount --bind proc/sys proc/sys
mount -o remount,bind,ro proc/sys
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
for folder in run tmp dev; do
    mount -t tmpfs -o mode=755 tmpfs "$folder"
done
chmod 1777 tmp
for device in null zero full random urandom tty; do
    touch "dev/$device"
    mount --bind "/dev/$device" "dev/$device"
done
mkdir dev/{pts,shm,mqueue,hugepages} run/outside
mount -t devpts -o newinstance,ptmxmode=0666 devpts dev/pts
ln -s pts/ptmx dev/ptmx
ln -s /proc/self/fd dev/fd
if [[ -n ${SHARED:-} ]]; then
    mkdir -p mnt/backup
    mount --bind "$SHARED" mnt/backup
fi

pivot_root . run/outside
umount --lazy /run/outside
exec env -i container=walkthrough PATH=/usr/sbin:/usr/bin:/sbin:/bin /lib/systemd/systemd --unit=empty.target --show-status=no
