#!/usr/bin/env bash
# The long forms of the suites that .ci/run keeps short, for an idle machine and several hours:
#
#   scripts/long-tests.sh [v2] [v3] [lost] [overload] [accounting] [operator] [placement] [witness] [secure] [large] [bench] [soak] [chart] [integrations] [decoders] [simulator] [model] [macos] [arm64] [packages] [release]      (default: all)
#
# They test the release binary, with new seeds; `packages` builds the packages and runs all suites on their binary.
# Each failure prints the seed that repeats it.
set -euo pipefail
cd "$(dirname "$0")/.."

scripts/install-peers.sh
cargo build --release --workspace --locked
export QUORATE_BIN="$PWD/target/release/quorate" QUORATE_PEERS="$PWD/target/peers" QUORATE_REQUIRE_ALL=1
# The differential tester fails on every difference, also on one that a busy machine could explain.
export QUORATE_STRICT=1

# Runs the tests of program $1 whose names contain $2, and fails if there is none. $3 is a further option.
suite() {
    cargo test --locked --workspace --test "$1" "$2" -- --list | grep ': test$'
    cargo test --locked --workspace --test "$1" "$2" -- --nocapture ${3:+"$3"}
}

[ $# -gt 0 ] || set -- v2 v3 lost overload accounting operator placement witness secure large bench soak chart integrations decoders simulator model macos arm64 packages release
for part in "$@"; do
    case $part in
        v2)
            for reference in etcd-3.4 etcd-3.5.1; do
                QUORATE_REFERENCE=$reference QUORATE_OPS=20000 suite workloads difftest::random_requests_to_the_v2_api
            done
            ;;
        v3)
            QUORATE_OPS=100000 suite workloads difftest::random_operations
            QUORATE_SEED=$RANDOM QUORATE_OPS=20000 suite workloads difftest::operations_through_the_gateway
            QUORATE_SEED=$RANDOM QUORATE_OPS=30000 suite workloads difftest::users_of_all_services
            ;;
        lost) QUORATE_KILLS=200 QUORATE_POWER_CUTS=50 suite serial blackbox::nothing_acknowledged_is_lost ;;
        overload)
            for _ in {1..20}; do QUORATE_SEED=$RANDOM QUORATE_ROUNDS=10 suite serial overload::random_mixes; done
            suite serial overload::a_member_starts_again --ignored
            suite serial overload::concurrent_large_writes --ignored
            QUORATE_KEYS=3000000 suite serial overload::large_effects
            ;;
        accounting)
            # Millions of small items; then each row on a member of its own.
            QUORATE_ITEM_BYTES=64 QUORATE_MEMORY_MIB=256 suite serial accounting:: --include-ignored
            QUORATE_ALONE=1 suite serial accounting:: --include-ignored
            ;;
        operator)
            # Seeds that have found bugs, then fresh ones.
            for seed in 441928{470,478,498,505,518,523,539} 4624417{14,22,41}; do QUORATE_SEED=$seed suite workloads operator::any --ignored; done
            QUORATE_SEEDS=100 suite workloads operator::any --ignored
            ;;
        witness) suite suites witness:: --ignored ;;
        secure)
            QUORATE_SEEDS=10 suite suites secure:: --ignored
            scripts/bench-init.sh
            ;;
        placement) suite suites placement:: --ignored ;;
        large) suite serial large_store:: --ignored ;;
        chart)
            scripts/install-peers.sh "$QUORATE_PEERS" helm-3
            suite workloads chart:: --ignored
            ;;
        soak) suite serial soak:: --ignored ;;
        bench) target/release/quorate-bench run --quorate "$QUORATE_BIN" --only store,backups --check ;;
        integrations)
            for peer in go-client-3.5 go-client-3.6; do scripts/install-peers.sh "$QUORATE_PEERS" "$peer"; done
            suite suites a_real_api_server --ignored
            suite suites metadata_does_not_crash_later --ignored
            cargo test --locked -p archive --lib a_command_waits_for_a_slow_page -- --ignored
            ;;
        decoders)
            QUORATE_MUTATIONS=1000000 cargo test --locked --workspace changed_
            scripts/fuzz.sh
            ;;
        simulator)
            target/release/quorate-sim --ci --fresh
            target/release/quorate-sim --ci --fresh --witness --days 30
            QUORATE_SEEDS=2000 cargo test --locked -p sim --lib backups -- --include-ignored
            scripts/planted-defects.sh --search
            ;;
        model) cargo test --locked -p model-check --features stateright -- --ignored --nocapture --test-threads 1 ;;
        release)
            scripts/install-cross.sh
            (
                # shellcheck disable=SC1091 # install-cross.sh writes it.
                . target/cross/env
                builds=$(mktemp -d)
                trap 'rm -rf "$builds"' EXIT
                for clone in first second; do
                    git clone --quiet . "$builds/$clone"
                    "$builds/$clone/scripts/release.sh" "$builds/$clone.out"
                done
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
            QUORATE_ARM64_BIN="$PWD/target/static/quorate-arm64" suite workloads arm64:: --ignored
            ;;
        packages)
            env -u QUORATE_BIN scripts/package.sh
            cp target/release/quorate-bench target/static/
            QUORATE_BIN="$PWD/target/static/quorate" cargo test --locked -p conformance
            ;;
        *)
            echo "long-tests.sh: no such part: $part" >&2
            exit 2
            ;;
    esac
done
