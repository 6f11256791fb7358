#!/usr/bin/env bash
# Times three empty hosts (network namespaces) from `quorate init` to a healthy `quorate status`:
#
#   scripts/bench-init.sh [BINARY [RUNS]]      (default: target/release/quorate, 5)
#
# No file is edited, and the addresses are detected. It fails if a run takes more than 15 seconds.
# It needs ip and util-linux, and changes nothing outside its own namespaces.
set -euo pipefail
binary=$(realpath -m "${1:-$(dirname "$0")/../target/release/quorate}") runs=${2:-5}
if [[ ! -x $binary || ! $runs =~ ^[1-9][0-9]*$ ]]; then
    echo 'usage: scripts/bench-init.sh [BINARY [RUNS]], after cargo build --release' >&2
    exit 2
fi
if [[ -z ${QUORATE_BENCH_NAMESPACE:-} ]]; then
    for ((run = 0; run < runs; run++)); do
        env -i PATH="$PATH" QUORATE_BENCH_NAMESPACE=1 \
            unshare --map-root-user --net --mount "$0" "$binary"
    done
    exit
fi

work=$(mktemp -d)
trap '{ jobs -p | xargs -r kill -9; wait; } 2>/dev/null || true; rm -rf "$work"' EXIT
cd "$work"
mount -t tmpfs tmpfs /run
ip link add switch up type bridge
for host in 1 2 3; do
    ip netns add host$host
    ip link add port$host up master switch type veth peer name eth0 netns host$host
    ip -n host$host address add 192.0.2.$host/24 dev eth0
    ip -n host$host link set eth0 up
    ip -n host$host link set lo up
done

on() { nsenter --net="/run/netns/host$1" "$binary" "${@:2}" --dir "m$1"; }
elapsed() { echo $(((${EPOCHREALTIME/./} - begun) / 1000)); }
wait_for() {
    until "$@" >last.log 2>&1; do
        ((SECONDS < 60)) || { tail ./*.log >&2; exit 1; }
        sleep 0.02
    done
}
start() {
    nsenter --net="/run/netns/host$1" "$binary" "${@:2}" --dir "m$1" >"$1.log" 2>&1 &
    wait_for grep "The cluster has $1 voter" "$1.log"
    printf 'member %d at %d ms, ' "$1" "$(elapsed)"
}

begun=${EPOCHREALTIME/./}
start 1 init
start 2 join "$(grep -o 'quorate1[a-z0-9]*' 1.log)"
start 3 join "$(on 1 token create 2>token.log)"
wait_for on 1 status
total=$(elapsed)
echo "healthy at $total ms"
((total <= 15000))
