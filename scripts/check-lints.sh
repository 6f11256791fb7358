#!/usr/bin/env bash
# Runs clippy on the workspace, including the black-box suites, which --all-targets omits.
set -euo pipefail
cd "$(dirname "$0")/.."

cargo clippy --quiet --locked --workspace --all-targets -- -D warnings
cargo clippy --quiet --locked --workspace --test serial --test suites --test workloads -- -D warnings
