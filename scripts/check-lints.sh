#!/usr/bin/env bash
# Runs clippy on the workspace, including the black-box suites, which --all-targets omits. Then builds
# the Rust documentation, in target/doc.
set -euo pipefail
cd "$(dirname "$0")/.."

cargo clippy --quiet --locked --workspace --all-targets -- -D warnings
cargo clippy --quiet --locked --workspace --test serial --test suites --test workloads -- -D warnings
cargo clippy --quiet --locked -p model-check --features stateright --all-targets -- -D warnings

RUSTDOCFLAGS='-D warnings' cargo doc --quiet --locked --workspace --no-deps --document-private-items
