#!/bin/sh
# Runs a command in private network and mount namespaces, with only a loopback interface. Needs root.
# scripts/test.sh makes it Cargo's runner, so a test's ports, networks and mounts end with the test.
#
# There is no PID namespace, because the tests name their cgroups by process ID.
set -eu

if [ "$1" != --inside ]; then
    exec unshare --net --mount "$0" --inside "$@"
fi
shift

ip link set lo up
mkdir -p /run/netns
mount -t tmpfs tmpfs /run/netns
exec "$@"
