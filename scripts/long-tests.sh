#!/usr/bin/env bash
# Runs the tests that .ci/run leaves out, on the release binary and with new seeds. Needs root and an
# idle machine; all areas together take many hours. Ends with a list of what ran and what did not.
#
#   scripts/long-tests.sh [--force | --status] [AREA...]      (default: all)
#
# Each result is recorded in target/long-tests with a hash of the product and of the area's tests. An area
# that has passed with the current hash is skipped, unless you give --force. --status only prints the list.
#
# The areas "chart" and "nodes" need cgroup v1. The area "faults" compares with the newest etcd release that is given.
# The area "etcd" needs QUORATE_ETCD_3_6 and QUORATE_ETCD_3_7: directories with those releases' binaries.
# The area "upgrade" builds the previous release from the Git history, unless QUORATE_PREVIOUS_BIN is its binary.
# Exit status: 1 if an area failed, 2 for invalid arguments, 3 if a selected area has no result.
set -euo pipefail
shopt -s inherit_errexit

areas=(v2 v3 etcd faults lost guest overload cpus accounting operator placement witness secure backups large bench soak chart nodes console
    upgrade systemd integrations decoders simulator planted model rust-version macos arm64 packages)

mode=resume
if [[ ${1:-} == --force || ${1:-} == --status ]]; then
    mode=${1#--}
    shift
fi

declare -A results
[[ $# -gt 0 ]] || set -- "${areas[@]}"
for area in "${areas[@]}"; do results[$area]='not run: not selected'; done
for area in "$@"; do
    if [[ -z $area || -z ${results[$area]:-} ]]; then
        printf 'usage: scripts/long-tests.sh [--force | --status] [AREA...]\nareas: %s\n' "${areas[*]}" >&2
        echo 'scripts/check-release.sh tests the release builds.' >&2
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

[[ -z ${QUORATE_PREVIOUS_BIN:-} ]] || QUORATE_PREVIOUS_BIN=$(realpath -e "$QUORATE_PREVIOUS_BIN") || exit 2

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
            # With this seed, unfinished calls arrive when the member is nearly full.
            QUORATE_SEED=24036 QUORATE_ROUNDS=10 suite serial overload::random_mixes
            for _ in {1..20}; do QUORATE_SEED=$RANDOM QUORATE_ROUNDS=10 suite serial overload::random_mixes; done
            QUORATE_KEYS=3000000 suite serial overload::large_effects --include-ignored
            ;;
        cpus)
            ignored cpus
            for count in 8 64; do
                QUORATE_CPUS=$count suite serial overload:: --include-ignored
                QUORATE_CPUS=$count suite suites cluster::
            done
            ;;
        accounting)
            ignored accounting
            # Millions of small items; then each row on a member of its own.
            QUORATE_ITEM_BYTES=64 QUORATE_MEMORY_MIB=256 suite serial accounting:: --include-ignored
            QUORATE_ALONE=1 suite serial accounting:: --include-ignored
            ;;
        guest)
            scripts/install-peers.sh "$QUORATE_PEERS" guest
            ignored guest
            ;;
        operator) QUORATE_SEEDS=100 ignored operator ;;
        upgrade)
            if [[ -z ${QUORATE_PREVIOUS_BIN:-} ]]; then
                rm -rf "$target/previous"
                mkdir -p "$target/previous"
                git archive cd950833 | tar -x -C "$target/previous"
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
        nodes) ignored nodes ;;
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

# Like grep, but finding nothing is no error.
search() { grep "$@" || [[ $? == 1 ]]; }

# Prints the existing files that match the Git pathspecs, whether they are committed or not.
files() {
    git ls-files -z --cached --others --exclude-standard -- "$@" |
        while IFS= read -r -d '' file; do [[ ! -f $file ]] || echo "$file"; done
}

# Prints an area's branch of run_area.
commands_of() { declare -f run_area | sed -n "/^ *$1)\$/,/^ *;;/p"; }

# Prints the files of the black-box suites that an area runs, and of the suites that those import.
suites_of() {
    local suite found pending sources
    local -A seen=()
    found=$(
        files "$tests"/{serial,suites,workloads} | { xargs -r -d '\n' grep -l "^ *#\[ignore = \"$1: " || true; } |
            cut -d / -f 5,6 | sed 's/\.rs$//'
        commands_of "$1" | sed -nE 's,.*\bsuite (\w+) (\w+)::.*,\1/\2,p'
    )
    while [[ -n $found ]]; do
        pending=$found found=
        for suite in $pending; do
            [[ -z ${seen[$suite]:-} && -f $tests/$suite.rs ]] || continue
            seen[$suite]=yes
            mapfile -t sources < <(files "$tests/$suite"{,.rs})
            printf '%s\n' "${sources[@]}"
            # Any word of such a path may name another suite, as in `use crate::{a::b, c}`.
            found+=" $(search -ohzE '\b(crate|super)::(super::)*(\w+|\{[^;]*)' "${sources[@]}" |
                tr -cs '[:alnum:]_' '\n' | sort -u | sed "s,^,${suite%/*}/,")"
        done
    done
}

# Prints the files on which an area's result depends: all but those that it is known not to use.
inputs_of() {
    # These areas use the whole workspace or the manual through scripts.
    if [[ $1 =~ ^(chart|nodes|decoders|rust-version|macos|packages)$ ]]; then
        # Fuzzing extends the corpus, which must not invalidate its own result.
        files . ':!crates/testing/fuzz/corpus'
        return
    fi

    local suites text path unused=(.ci .github scripts/long-tests.sh "$tests"/{serial,suites,workloads,repository})
    suites=$(suites_of "$1")
    text=$(commands_of "$1" && printf %s "$suites" | xargs -r -d '\n' grep -hIvE '^\s*//')
    for path in examples site crates/testing/{bench,fuzz,model-check,conformance/{chart,difftest}}; do
        grep -qwF "${path##*/}" <<<"$text" || unused+=("$path")
    done
    grep -qE '\bdocs\b|\.md\b' <<<"$text" || unused+=(docs '*.md')

    files . "${unused[@]/#/:!}"
    [[ -z $suites ]] || echo "$suites"
}

# Hashes the product's sources and not its binary, which changes with every commit.
hash_of() {
    {
        inputs_of "$1" | LC_ALL=C sort -u | xargs -d '\n' sha256sum
        commands_of "$1"
        rustc -vV
        # Variables such as QUORATE_SOAK_SECONDS change what a pass means.
        env | search -E '^(QUORATE_|RUSTFLAGS=)' | search -vE '^QUORATE_(BIN|PEERS|CI_CACHE|ETCD_3_.|PREVIOUS_BIN)=' | LC_ALL=C sort
        case $1 in
            etcd | faults) for version in "${!etcd[@]}"; do sha256sum <"${etcd[$version]}/etcd"; done ;;
            upgrade) sha256sum <"${QUORATE_PREVIOUS_BIN:-/dev/null}" ;;
        esac
    } | sha256sum | cut -c 1-16
}

# Prints why an area cannot run on this machine, or nothing.
obstacle() {
    case $1 in
        etcd) [[ ${#etcd[@]} == 2 ]] || echo 'set QUORATE_ETCD_3_6 and QUORATE_ETCD_3_7' ;;
        chart | nodes) grep -q :cpuacct: /proc/self/cgroup || echo 'needs cgroup v1, with a hierarchy for each controller' ;;
        guest) [[ $(uname -m) == x86_64 ]] || echo 'needs an x86-64 host' ;;
    esac
}

# Runs area $1, whose hash is $2, and replaces its record.
run_and_record() {
    local start area_status result
    rm -f "$records/$1"
    # Built for each area, because the sources may have changed since the previous one.
    cargo build --release --locked -p quorate -p sim

    start=$SECONDS
    # Inside a condition, bash would ignore the failures within the area.
    set +e
    (set -e; run_area "$1") 2>&1 | tee "$records/$1.log"
    area_status=$?
    set -e

    result="$((SECONDS - start)) s, at $(date -u '+%F %R') UTC"
    if [[ $area_status != 0 ]]; then
        echo "$2 FAILED after $result; see $records/$1.log" >"$records/$1"
    elif [[ $(hash_of "$1") == "$2" ]]; then
        echo "$2 passed in $result" >"$records/$1"
    else
        echo "$2 NOT RUN: its inputs changed during the run" >"$records/$1"
    fi
}

# Prints the result of area $1 for the hash $2.
result_of() {
    local hash='' result reason
    [[ ! -s $records/$1 ]] || read -r hash result <"$records/$1"
    if [[ $hash == "$2" ]]; then
        echo "$result"
        return
    fi
    reason=$(obstacle "$1")
    echo "NOT RUN: ${reason:-no result for the current inputs}"
}

tests=crates/testing/conformance/tests
records=$target/long-tests
mkdir -p "$records"

status=0 has_peers=
for area in "$@"; do
    hash=$(hash_of "$area")
    if [[ $mode != status && -z $(obstacle "$area") ]] && [[ $mode == force || $(result_of "$area" "$hash") != passed* ]]; then
        [[ -n $has_peers ]] || scripts/install-peers.sh "$QUORATE_PEERS"
        has_peers=yes
        printf '\n== %s\n' "$area"
        run_and_record "$area" "$hash"
    fi

    results[$area]=$(result_of "$area" "$hash")
    case ${results[$area]} in
        passed*) ;;
        FAILED*) status=1 ;;
        *) [[ $status == 1 ]] || status=3 ;;
    esac
done

printf '\n== summary\n'
for area in "${areas[@]}"; do printf '%-14s %s\n' "$area" "${results[$area]}"; done
exit "$status"
