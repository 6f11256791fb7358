#!/usr/bin/env bash
# Runs the tests that .ci/run leaves out, on the release binary and with new seeds. Needs root and an
# idle machine; all areas together take many hours. Ends with a list of what ran and what did not.
#
#   scripts/long-tests.sh [AREA...]      (default: all)
#
# The area "etcd" needs QUORATE_ETCD_3_6 and QUORATE_ETCD_3_7: directories with those releases' binaries.
# The area "upgrade" builds the previous release from the Git history, unless QUORATE_PREVIOUS_BIN is its binary.
# Exit status: 1 if an area failed, 2 for invalid arguments, 3 if a selected area could not run.
set -euo pipefail

areas=(v2 v3 etcd faults lost overload accounting operator placement witness secure backups large bench soak chart console
    upgrade systemd integrations decoders simulator planted model rust-version macos arm64 packages release)

declare -A results
[[ $# -gt 0 ]] || set -- "${areas[@]}"
for area in "${areas[@]}"; do results[$area]='not run: not selected'; done
for area in "$@"; do
    if [[ -z $area || -z ${results[$area]:-} ]]; then
        printf 'usage: scripts/long-tests.sh [AREA...]\nareas: %s\n' "${areas[*]}" >&2
        exit 2
    fi
done

declare -A etcd=()
for version in 3.6 3.7; do
    variable=QUORATE_ETCD_${version/./_}
    [[ -n ${!variable:-} ]] || continue
    if [[ $("${!variable}/etcd" --version 2>&1) != "etcd Version: $version."* ]]; then
        echo "long-tests.sh: $variable must be a directory with the etcd binary of release $version" >&2
        exit 2
    fi
    etcd[$version]=$(realpath "${!variable}")
done

cd "$(dirname "$0")/.."
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
export QUORATE_BIN=$target/release/quorate QUORATE_PEERS=${QUORATE_PEERS:-$target/peers}
# The differential tester fails on every difference, also on one that a busy machine could explain.
export QUORATE_STRICT=1

# Runs the tests of program $1 whose names contain $2, and fails if there is none. $3 is a further option.
suite() {
    cargo test --locked --workspace --test "$1" "$2" -- --list | grep ': test$'
    cargo test --locked --workspace --test "$1" "$2" -- --nocapture ${3:+"$3"}
}

ignored() { scripts/ignored-tests.sh "$1"; }

# Makes the given etcd releases available as peers.
link_etcd() {
    for version in "${!etcd[@]}"; do
        mkdir -p "$QUORATE_PEERS/etcd-$version"
        [[ ${etcd[$version]} -ef $QUORATE_PEERS/etcd-$version ]] ||
            ln -sf "${etcd[$version]}"/etcd* "$QUORATE_PEERS/etcd-$version"
    done
}

run_area() {
    case $1 in
        v2)
            ignored v2
            for reference in etcd-3.4 etcd-3.5.1; do
                QUORATE_REFERENCE=$reference QUORATE_OPS=20000 suite workloads difftest::random_requests_to_the_v2_api
            done
            ;;
        v3)
            ignored v3
            QUORATE_OPS=100000 suite workloads difftest::random_operations
            QUORATE_SEED=$RANDOM QUORATE_OPS=20000 suite workloads difftest::operations_through_the_gateway
            QUORATE_SEED=$RANDOM QUORATE_OPS=30000 suite workloads difftest::users_of_all_services
            ;;
        etcd)
            link_etcd
            ignored etcd
            ;;
        faults)
            link_etcd
            for version in 3.6 3.7; do
                [[ -z ${etcd[$version]:-} ]] || export QUORATE_REFERENCE=etcd-$version
            done
            QUORATE_SEEDS=50 ignored faults
            ;;
        lost) QUORATE_KILLS=200 QUORATE_POWER_CUTS=50 suite serial blackbox::nothing_acknowledged_is_lost ;;
        overload)
            ignored overload
            for _ in {1..20}; do QUORATE_SEED=$RANDOM QUORATE_ROUNDS=10 suite serial overload::random_mixes; done
            QUORATE_KEYS=3000000 suite serial overload::large_effects --include-ignored
            ;;
        accounting)
            ignored accounting
            # Millions of small items; then each row on a member of its own.
            QUORATE_ITEM_BYTES=64 QUORATE_MEMORY_MIB=256 suite serial accounting:: --include-ignored
            QUORATE_ALONE=1 suite serial accounting:: --include-ignored
            ;;
        operator)
            # Seeds that have found bugs, then fresh ones.
            for seed in 441928{470,478,498,505,518,523,539} 4624417{14,22,41} 634253{869,929}; do QUORATE_SEED=$seed suite workloads operator::any --ignored; done
            QUORATE_SEEDS=100 ignored operator
            ;;
        upgrade)
            if [[ -z ${QUORATE_PREVIOUS_BIN:-} ]]; then
                mkdir -p "$target/previous"
                git archive 017664bb | tar -x -C "$target/previous"
                (cd "$target/previous" && cargo build --locked --target-dir target)
                export QUORATE_PREVIOUS_BIN=$target/previous/target/debug/quorate
            fi
            ignored upgrade
            ;;
        witness) ignored witness ;;
        secure)
            ignored secure
            scripts/bench-init.sh "$QUORATE_BIN"
            ;;
        placement) ignored placement ;;
        large) ignored large ;;
        chart)
            scripts/install-peers.sh "$QUORATE_PEERS" helm-3
            ignored chart
            ;;
        soak) ignored soak ;;
        console) ignored console ;;
        systemd) ignored systemd ;;
        backups)
            ignored backups
            QUORATE_SEEDS=2000 cargo test --locked -p sim --lib backups
            ;;
        bench)
            ignored bench
            cargo run --release --locked -p bench -- run --quorate "$QUORATE_BIN" --only store,backups --check
            ;;
        integrations)
            for peer in go-client-3.5 go-client-3.6 patroni-old; do scripts/install-peers.sh "$QUORATE_PEERS" "$peer"; done
            ignored integrations
            ;;
        decoders)
            QUORATE_MUTATIONS=1000000 cargo test --locked --workspace changed_
            scripts/fuzz.sh
            ;;
        simulator)
            "$target/release/quorate-sim" --ci --fresh
            "$target/release/quorate-sim" --ci --fresh --witness --days 30
            ;;
        planted) scripts/planted-defects.sh ;;
        rust-version) scripts/check-rust-version.sh ;;
        model) cargo test --locked -p model-check --features stateright -- --ignored --nocapture --test-threads 1 ;;
        release)
            scripts/install-cross.sh
            (
                # shellcheck disable=SC1091 # install-cross.sh writes it.
                . target/cross/env
                builds=$(mktemp -d)
                trap 'rm -rf "$builds"' EXIT
                unset CARGO_TARGET_DIR
                for clone in first second; do git clone --quiet . "$builds/$clone"; done
                "$builds/first/scripts/release.sh" "$builds/first.out"
                QUORATE_PGO=${QUORATE_PGO:-$(echo "$builds"/first.out/*-pgo-*.tar.gz)} \
                    "$builds/second/scripts/release.sh" "$builds/second.out"
                "$builds/first/scripts/verify-release.sh" "$builds"/{first,second}.out
            )
            ;;
        macos)
            scripts/check-macos.sh
            scripts/check-without-protoc.sh library
            scripts/check-without-protoc.sh program
            cargo test --locked --workspace --features machine/portable --test binary --target-dir target/portable
            ;;
        arm64)
            scripts/install-cross.sh
            # shellcheck source=/dev/null
            (. target/cross/env && scripts/build-static.sh arm64)
            QUORATE_ARM64_BIN="$PWD/target/static/quorate-arm64" ignored arm64
            ;;
        packages)
            env -u QUORATE_BIN scripts/package.sh
            QUORATE_BIN="$PWD/target/static/quorate" cargo test --locked --workspace --test smoke --test serial --test suites --test workloads
            QUORATE_BIN="$PWD/target/static/quorate" ignored packages
            ;;
    esac
}

status=0 is_prepared=
for area in "$@"; do
    if [[ $area == etcd && ${#etcd[@]} != 2 ]]; then
        results[$area]='NOT RUN: set QUORATE_ETCD_3_6 and QUORATE_ETCD_3_7'
        [[ $status != 0 ]] || status=3
        continue
    fi
    if [[ -z $is_prepared ]]; then
        scripts/install-peers.sh "$QUORATE_PEERS"
        cargo build --release --locked -p quorate -p sim
        is_prepared=yes
    fi
    printf '\n== %s\n' "$area"
    start=$SECONDS
    # Inside a condition, bash would ignore the failures within the area.
    set +e
    (set -e; run_area "$area")
    area_status=$?
    set -e
    if [[ $area_status == 0 ]]; then
        results[$area]="passed in $((SECONDS - start)) s"
    else
        results[$area]="FAILED after $((SECONDS - start)) s"
        status=1
    fi
done

printf '\n== summary\n'
for area in "${areas[@]}"; do printf '%-14s %s\n' "$area" "${results[$area]}"; done
exit "$status"
