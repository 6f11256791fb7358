#!/usr/bin/env bash
# Runs the tests that are marked #[ignore = "AREA: reason"], and fails if there is none.
#
#   scripts/ignored-tests.sh AREA
#
# .ci/run runs the area "ci", and scripts/long-tests.sh all others.
set -euo pipefail
cd "$(dirname "$0")/.."

area=${1:?usage: scripts/ignored-tests.sh AREA}
count=0 status=0

# The arguments select test programs.
run() {
    local test=(cargo test --locked --workspace --no-fail-fast "$@") output names
    "${test[@]}" --quiet --no-run
    output=$("${test[@]}" --quiet -- --list --ignored)
    mapfile -t names < <(sed -n 's/: test$//p' <<<"$output")
    [[ ${#names[@]} -gt 0 ]] || return 0
    # A test program prints the reason only when it is asked to run the ignored test.
    output=$("${test[@]}" -- --exact "${names[@]}" 2>/dev/null)
    mapfile -t names < <(sed -n "s/^test \([^ ]*\) .* ignored, $area: .*/\1/p" <<<"$output")
    [[ ${#names[@]} -gt 0 ]] || return 0
    count=$((count + ${#names[@]}))
    "${test[@]}" -- --ignored --exact "${names[@]}" 2>&1 |
        sed -u '/^$/d; /^ *Running /d; /^running 0 tests/d; / 0 passed; 0 failed/d' || status=1
}

run --tests
run --test serial --test suites --test workloads
if [[ $count == 0 ]]; then
    echo "ignored-tests.sh: no test belongs to the area $area" >&2
    exit 2
fi
exit "$status"
