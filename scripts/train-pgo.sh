#!/usr/bin/env bash
# Trains a profile for profile-guided optimization (decision 0024) on this machine's architecture.
# release.sh runs it, and build-static.sh takes the result in QUORATE_PGO. Removes
# target/static/quorate.
#
#   scripts/train-pgo.sh FILE.tar.gz
#
#   LLVM_PROFDATA   llvm-profdata of the LLVM version in `rustc -vV` (default: rustup's)
#   QUORATE_BENCH   a prebuilt quorate-bench
set -euo pipefail
# shellcheck source=scripts/release/common.sh
source "$(dirname "$0")/release/common.sh"

[[ $# -eq 1 && $1 != -* ]] || die 'usage: scripts/train-pgo.sh FILE.tar.gz'
out=$(realpath -m "$1")
[[ ! -d $out ]] || die "$out is a directory"
mkdir -p "$(dirname "$out")"
profdata=$(command -v "${LLVM_PROFDATA:-$(rustc --print target-libdir)/../bin/llvm-profdata}") ||
    die 'llvm-profdata is missing; set LLVM_PROFDATA, or run: rustup component add llvm-tools'
profdata=$(realpath "$profdata")
llvm=$(rustc --version --verbose | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
[[ $("$profdata" merge --version) == *"LLVM version $llvm."* ]] ||
    die "$profdata is not from LLVM $llvm, which rustc uses"
# A member writes its counts in exit(). As etcd does, it dies by the signal instead, unless its PID is 1.
as_init=(unshare --map-root-user --pid --fork --kill-child)
"${as_init[@]}" true || die 'cannot create a PID namespace; allow user namespaces, or run as root'
command -v pkill >/dev/null || die 'pkill is not on PATH; install procps'
bench=$(realpath -m "${QUORATE_BENCH:-$repository/target/release/quorate-bench}")
cd "$repository"
[[ -n ${QUORATE_BENCH:-} ]] || cargo build --release --locked --target-dir target -p bench
[[ -f $bench && -x $bench ]] || die "$bench is not a program"

# Not in /tmp, where a sync may take no time, so that no batches would form.
mkdir -p target
work=$(mktemp -d "$PWD/target/pgo.XXXXXX")
pids=()
trap '{ kill -KILL "${pids[@]}" || true; wait; } 2>/dev/null; rm -rf "$work"' EXIT

# start MEMBERS SCHEME: starts or restarts a cluster.
start() {
    local members=$1 scheme=$2 n cluster='' client peer tls=() deadline=$((SECONDS + 120))
    [[ $scheme == http ]] || tls=(--auto-tls --peer-auto-tls)
    endpoints=''
    for n in $(seq "$members"); do cluster+=",m$n=$scheme://127.0.0.1:2480$n"; done
    for n in $(seq "$members"); do
        client=$scheme://127.0.0.1:2479$n peer=$scheme://127.0.0.1:2480$n
        endpoints+=${endpoints:+,}$client
        "${as_init[@]}" env -i LLVM_PROFILE_FILE="$work/%m.profraw" "$work/quorate" --name "m$n" \
            --data-dir "$work/data/m$n" --initial-cluster "${cluster#,}" "${tls[@]}" \
            --listen-client-urls "$client" --advertise-client-urls "$client" \
            --listen-peer-urls "$peer" --initial-advertise-peer-urls "$peer" \
            --quota-backend-bytes $((64 << 30)) 2>"$work/$n.log" &
        pids+=($!)
    done
    # A health check could succeed against another server on the same port.
    for n in $(seq "$members"); do
        until grep -qs 'ready to serve client requests' "$work/$n.log"; do
            for pid in "${pids[@]}"; do
                kill -0 "$pid" 2>/dev/null || deadline=0
            done
            ((SECONDS < deadline)) || die "the members did not start: $(tail -qn 1 "$work"/*.log)"
            sleep 0.2
        done
    done
}

stop() {
    for pid in "${pids[@]}"; do
        pkill --parent "$pid" || true
        wait "$pid" || die "a member failed: $(tail -qn 1 "$work"/*.log)"
    done
    pids=()
    rm "$work"/*.log
}

# load SECONDS WORKLOAD [FLAG...]
load() {
    echo "training ($endpoints): ${*:2}" >&2
    "$bench" "${@:2}" --endpoints "$endpoints" --warmup 0 --duration "$1" >"$work/load" 2>&1 ||
        die "the load failed: $(<"$work/load")"
}

QUORATE_PROFILE=dist QUORATE_PGO=off RUSTFLAGS=-Cprofile-generate scripts/build-static.sh
mv target/static/quorate "$work/quorate"

for setup in 3:http 3:https 1:https; do
    start "${setup%:*}" "${setup#*:}"
    # Unbatched requests run longest: they are the everyday load, but add few counts per second.
    load 10 put --clients 1 --connections 1 --value-size 1000
    load 10 mixed --clients 3 --connections 3 --keys 1000
    load 5 put --rate 500
    load 4 put --clients 300
    load 2 txn-put --value-size 4000 --values objects
    for workload in txn range range-prefix page lease-grant lease-keepalive; do
        load 1 "$workload" --keys 10000
    done
    load 1 range --serializable --keys 10000
    load 2 watch --watchers 20
    load 10 kubernetes --nodes 5000 --compact-every 4
    if [[ $setup == *:http ]]; then
        for workload in json-put json-range v2-set v2-get; do load 1 "$workload" --keys 1000; done
    fi
    stop
    start "${setup%:*}" "${setup#*:}"
    stop
    rm -r "$work/data"
done

# --sparse omits the functions that never ran, so the compiler does not optimize them as cold.
"$profdata" merge --sparse --output "$work/counts.profdata" "$work"/*.profraw
pgo_inputs >"$work/inputs.txt"
SOURCE_DATE_EPOCH=1 reproducible_tar -C "$work" counts.profdata inputs.txt | gzip --best --no-name >"$out"
echo "Wrote $out"
