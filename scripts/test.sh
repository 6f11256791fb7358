#!/usr/bin/env bash
# Builds the current code, and runs black-box tests with cargo-nextest. Needs root.
#
#   scripts/test.sh                        all that CI runs
#   scripts/test.sh NAME                   the tests whose names contain NAME
#   scripts/test.sh NAME -- --ignored      the same among the long tests
#
# Other arguments also go to `cargo nextest run`, such as --no-capture or --stress-count 20.
# QUORATE_BIN names another server than the debug build. .config/nextest.toml has the limits.
set -euo pipefail
cd "$(dirname "$0")/.."

if [[ $EUID != 0 ]]; then
    echo 'test.sh: run it as root, because each test gets private namespaces' >&2
    exit 2
fi

peers=${QUORATE_PEERS:-${CARGO_TARGET_DIR:-target}/peers}
[[ -x $peers/nextest/cargo-nextest ]] || scripts/install-peers.sh "$peers"

host=$(rustc --print host-tuple | tr a-z- A-Z_)
export "CARGO_TARGET_${host}_RUNNER=$PWD/scripts/isolate.sh"

# The tests of one run share this directory. It also receives the runner's report.
QUORATE_RUN_DIR=$(mktemp -d)
export QUORATE_RUN_DIR
trap 'rm -rf "$QUORATE_RUN_DIR"' EXIT
printf '[profile.default.junit]\npath = "%s/junit.xml"\n' "$QUORATE_RUN_DIR" >"$QUORATE_RUN_DIR/report.toml"

# The program `binary` makes Cargo build the server.
status=0
"$peers/nextest/cargo-nextest" nextest run --workspace --locked \
    --tool-config-file "quorate:$QUORATE_RUN_DIR/report.toml" \
    --test binary --test smoke --test serial --test suites --test workloads "$@" || status=$?
[[ ! -s $QUORATE_RUN_DIR/junit.xml ]] || python3 scripts/test_report.py "$QUORATE_RUN_DIR/junit.xml"
exit "$status"
