#!/usr/bin/env bash
# Builds and runs the workload benchmark of crates/testing/bench/README.md.
# Needs Go; -help lists the flags.
set -euo pipefail
root=$(realpath "$(dirname "$0")/..")

go build -C "$root/crates/testing/bench/workloads" -buildvcs=false -o "$root/target/bench-workloads" .
exec "$root/target/bench-workloads" "$@"
