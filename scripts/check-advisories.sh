#!/usr/bin/env bash
# Checks the dependencies in Cargo.lock against the RustSec advisory database, a git repository that not every machine can reach.
# Exit status: 0 no advisory applies, 1 one does or the check failed, 3 the database is unreachable.
set -euo pipefail
cd "$(dirname "$0")/.."

peers=${QUORATE_PEERS:-$PWD/target/peers}
[[ -x $peers/cargo-deny/cargo-deny ]] || scripts/install-peers.sh "$peers" cargo-deny
if output=$("$peers/cargo-deny/cargo-deny" --color never check advisories 2>&1); then
    tail -n 1 <<<"$output"
elif grep -q 'failed to fetch advisory database' <<<"$output"; then
    echo 'advisories: NOT CHECKED, the advisory database is unreachable'
    exit 3
else
    printf '%s\n' "$output"
    exit 1
fi
