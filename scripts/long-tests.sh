#!/usr/bin/env bash
# Runs the tests that .ci/run leaves out, with new seeds. Needs root and an idle machine; each group takes hours.
#
#   scripts/long-tests.sh [GROUP [STEP...]]      stress, search, compat or release (default: all, in this order)
#   scripts/long-tests.sh --status               the latest result of each step, with its commit
#
#   QUORATE_ETCD_3_6, QUORATE_ETCD_3_7   directories with those releases' binaries, for "compat etcd"
#   QUORATE_PREVIOUS_BIN                 the last release in scripts/releases.txt (default: by scripts/build-last-release.sh)
#   QUORATE_ARTIFACTS                    what "release" tests (default: built by scripts/release.sh)
#
# Logs and results are in target/long-tests. Exit status: 1 if a step failed, 2 for invalid arguments.

# shellcheck disable=SC2317,SC2329 # `step` calls the functions by name.
set -euo pipefail
shopt -s inherit_errexit

groups=(stress search compat release)

stress() {
    step availability availability
    step fleet fleet
    step operator operator
    step durability durability
    step overload overload
    step cpus cpus
    step accounting accounting
    step backups env QUORATE_SEEDS=2000 cargo test --locked --profile search -p sim --lib backups
    step init scripts/bench-init.sh "$QUORATE_BIN"
    step others others
}

search() {
    step simulator simulate
    step witness simulate --witness --days 30
    step discovery discovery
    step planted scripts/planted-defects.sh
    step model cargo test --locked -p model-check --features stateright -- --ignored --nocapture --test-threads 1
    step decoders decoders
}

compat() {
    step difftest difftest
    step etcd ignored "$etcd_tests"
    step chart chart
    step upgrade tests --run-ignored all -E "$upgrade_tests"
    step programs programs
}

release() {
    step artifacts shipped scripts/verify-release.sh "$artifacts"
    step suites shipped tests -E "not ($dynamic_tests)"
    step long shipped ignored "$release_tests"
    step bench shipped bench
    step platforms platforms
}

# The ignored tests of each step, as nextest filters. "stress others" runs all that none of them selects.
fleet_tests='test(/^availability::fleet::/)'
availability_tests="(test(/^availability::/) - $fleet_tests)"
operator_tests='test(/^operator::/)'
etcd_tests='test(/^(mixed|migration|backups::history)::|::etcd_3_6_/)'
chart_tests='test(/^chart::/)'
upgrade_tests='test(/^upgrade::/)'
program_tests='test(/^(applications|console|etcdctl|examples|manual|metrics|older_clients|services|switch)::/)
    | test(/^(backups::undo|hosts::(addresses|unit)|secure::clients|snapshot|snapshot_restore|v2_programs)::/)
    | test(/^clients::.*_as_documented$|_kube_apiserver$/)'
release_tests='test(/^(arm64|hosts::kernel|large_store|soak)::|every_load_of_the_generator/)'
# These preload a wrong clock or need the dynamic loader, so they cannot test a static binary. CI runs them.
dynamic_tests='test(/^secure::agents::.*(wrong_clock|of_a_release_keep_their_effect)|through_the_loader_is_not_installed/)'

tests() { scripts/test.sh --profile long "$@"; }

# ignored FILTER [OPTION...]
ignored() { tests --run-ignored only -E "$@"; }

install_peers() { for part in "$@"; do scripts/install-peers.sh "$QUORATE_PEERS" "$part"; done; }

others() {
    local failed=0 claimed="$availability_tests | $fleet_tests | $operator_tests | $etcd_tests | $chart_tests
        | $upgrade_tests | $program_tests | $release_tests"
    install_peers guest
    ignored "not ($claimed)" || failed=1
    # With --tests, Cargo builds the unit tests instead of the black-box suites.
    ignored "not ($claimed)" --tests --cargo-profile search && return "$failed"
}

# Compares with the newest etcd that is installed.
availability() {
    for version in 3.6 3.7; do
        [[ ! -e $QUORATE_PEERS/etcd-$version/etcd ]] || export QUORATE_REFERENCE=etcd-$version
    done
    QUORATE_SEEDS=50 ignored "$availability_tests"
}

fleet() {
    install_peers consul
    QUORATE_SEEDS=30 ignored "$fleet_tests"
    scripts/isolate.sh cargo run --release --locked --offline -p fleet -- hosts --quorate "$QUORATE_BIN" --hosts 500 --wave 25 --check
}

operator() { QUORATE_SEEDS=100 ignored "$operator_tests"; }

durability() { QUORATE_KILLS=200 QUORATE_POWER_CUTS=50 tests blackbox::nothing_acknowledged_is_lost; }

overload() {
    # With the first seed, unfinished calls arrive when the member is nearly full.
    for seed in 24036 $(seq "$QUORATE_SEED" $((QUORATE_SEED + 19))); do
        QUORATE_SEED=$seed QUORATE_ROUNDS=10 tests overload::random_mixes
    done
    QUORATE_KEYS=3000000 tests --run-ignored all overload::large_effects
}

cpus() {
    for count in 8 64; do
        QUORATE_CPUS=$count tests --run-ignored all -E 'test(/^overload::|cluster::/)'
    done
}

accounting() {
    # Millions of small items; then each row on a member of its own.
    QUORATE_ITEM_BYTES=64 QUORATE_MEMORY_MIB=256 tests --run-ignored all accounting::
    QUORATE_ALONE=1 tests --run-ignored all accounting::
}

# The simulator exits with 3 if it finds only liveness failures, which do not block a release.
simulate() { "$target/release/quorate-sim" --ci --fresh "$@" || [[ $? == 3 ]]; }

# Optimized, it runs six times as fast.
discovery() {
    QUORATE_SEEDS=200000 cargo test --locked --config profile.dev.package.services.opt-level=3 -p services --lib sim::
}

decoders() {
    QUORATE_MUTATIONS=1000000 cargo test --locked --profile search --workspace changed_
    scripts/fuzz.sh
}

difftest() {
    QUORATE_OPS=100000 tests difftest::random_operations
    QUORATE_OPS=20000 tests difftest::operations_through_the_gateway
    QUORATE_OPS=30000 tests difftest::users_of_all_services
    for reference in etcd-3.4 etcd-3.5.1; do
        QUORATE_REFERENCE=$reference QUORATE_OPS=20000 tests difftest::random_requests_to_the_v2_api
    done
}

chart() {
    install_peers helm-3
    ignored "$chart_tests"
}

programs() {
    install_peers go-client-3.5 go-client-3.6 go-programs rust-programs patroni-old consul consul-clients
    ignored "$program_tests"
}

# Runs a command with the binaries of the release archives. Builds the artifacts only if they are missing.
shipped() {
    local arch binary
    [[ -e $artifacts/SHA256SUMS ]] || (
        # shellcheck source=scripts/release/common.sh
        source scripts/release/common.sh
        use_cross_toolchain
        scripts/release.sh "$artifacts"
    )

    for arch in amd64 arm64; do
        mkdir -p "$records/$arch"
        tar -xzf "$artifacts"/quorate-v*-linux-"$arch".tar.gz -C "$records/$arch" \
            --strip-components 1 --wildcards --no-wildcards-match-slash '*/quorate'
    done
    binary=$records/amd64/quorate
    if [[ $("$binary" version) != *"Git SHA: ${commit%+changes}"* ]]; then
        echo "long-tests.sh: $artifacts is not a build of $commit; check out the artifacts' commit" >&2
        return 1
    fi
    QUORATE_BIN=$binary QUORATE_ARM64_BIN=$records/arm64/quorate "$@"
}

bench() { cargo run --release --locked -p bench -- run --quorate "$QUORATE_BIN" --only store,backups --check; }

platforms() {
    scripts/check-macos.sh
    scripts/check-without-protoc.sh library
    scripts/check-without-protoc.sh program
    cargo test --locked --workspace --features machine/portable --test binary --target-dir target/portable
}

# step NAME COMMAND...: in the mode "list" it prints the name, and in the mode "run" it runs a selected step.
step() {
    local name="$group $1" log=$records/$group-$1.log start=$SECONDS result=passed
    shift
    if [[ $mode == list ]]; then
        echo "$name"
        return
    fi
    grep -qxF "$name" <<<"$selected" || return 0

    export QUORATE_SEED=$((SRANDOM % 1000000000))
    printf '\n== %s, with QUORATE_SEED=%d\n' "$name" "$QUORATE_SEED"
    # Inside a condition, Bash would ignore the failures within the step.
    set +e
    (set -e; "$@") 2>&1 | tee "$log"
    [[ ${PIPESTATUS[0]} == 0 ]] || result=FAILED status=1
    set -e

    if [[ $result == passed ]] && grep -qE '^(FLAKY|LIVENESS) ' "$log"; then
        result='passed; see the FLAKY or LIVENESS lines of its log'
    fi
    printf '%-20s %-20s %s %6d s  seed %-9d  %s\n' "$name" "$commit" "$(date -u '+%F %R')" \
        $((SECONDS - start)) "$QUORATE_SEED" "$result" >>"$records/results.txt"
}

each_step() {
    local mode=$1 group
    for group in "${groups[@]}"; do "$group"; done
}

print_results() {
    while read -r name; do
        grep "^$name " "$records/results.txt" | tail -n 1 || printf '%-20s not run\n' "$name"
    done <<<"$1"
}

# Makes the given etcd releases available as peers.
link_etcd() {
    local version variable
    for version in 3.6 3.7; do
        variable=QUORATE_ETCD_${version/./_}
        [[ -n ${!variable:-} ]] || continue
        if [[ $("${!variable}/etcd" --version 2>&1) != "etcd Version: $version."* ]]; then
            echo "long-tests.sh: $variable must be a directory with the etcd binary of release $version" >&2
            exit 2
        fi
        mkdir -p "$QUORATE_PEERS/etcd-$version"
        [[ ${!variable} -ef $QUORATE_PEERS/etcd-$version ]] || ln -sf "${!variable}"/etcd* "$QUORATE_PEERS/etcd-$version"
    done
}

for variable in QUORATE_{ETCD_3_6,ETCD_3_7,PREVIOUS_BIN,ARTIFACTS}; do
    [[ -z ${!variable:-} ]] || printf -v "$variable" %s "$(realpath -m "${!variable}")"
done
cd "$(dirname "$0")/.."

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
records=$target/long-tests
commit=$(git rev-parse HEAD | cut -c 1-12)
artifacts=${QUORATE_ARTIFACTS:-$PWD/target/artifacts/$commit}
[[ -z $(git status --porcelain) ]] || commit+=+changes
export QUORATE_BIN=$target/release/quorate QUORATE_PEERS=${QUORATE_PEERS:-$target/peers}
# The differential tester fails on every difference, also on one that a busy machine could explain.
export QUORATE_STRICT=1
mkdir -p "$records"
touch "$records/results.txt"

all=$(each_step list)
if [[ $* == --status ]]; then
    print_results "$all"
    exit
fi

case $# in
    0) selected=$all ;;
    1) selected=$(grep "^$1 " <<<"$all" || echo "$1") ;;
    *) selected=$(for name in "${@:2}"; do echo "$1 $name"; done) ;;
esac
if grep -qvxF "$all" <<<"$selected"; then
    printf 'usage: scripts/long-tests.sh [--status | GROUP [STEP...]], with:\n%s\n' "$all" >&2
    exit 2
fi

link_etcd
scripts/install-peers.sh "$QUORATE_PEERS"
[[ -n ${QUORATE_PREVIOUS_BIN:-} ]] || scripts/build-last-release.sh "$QUORATE_PEERS"
cargo build --release --locked -p quorate -p sim

status=0
each_step run
printf '\n== results\n'
print_results "$selected"
exit "$status"
