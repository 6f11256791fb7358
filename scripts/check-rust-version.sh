#!/usr/bin/env bash
# Type-checks the workspace, without its tests, with the oldest supported Rust: the `rust-version` of Cargo.toml.
# scripts/install-peers.sh installs that toolchain, into target/peers or $QUORATE_PEERS. Arguments go to `cargo check`.
set -euo pipefail
cd "$(dirname "$0")/.."

version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
peers=${QUORATE_PEERS:-$PWD/target/peers}
[[ -x $peers/rust-$version/bin/rustc ]] || scripts/install-peers.sh "$peers" "rust-$version"
tools=$(realpath -m "$peers/rust-$version/bin")
if [[ $("$tools/rustc" --version) != "rustc $version."* ]]; then
    echo "check-rust-version.sh: Rust $version is not in $tools; install micromamba, or run: cargo +$version check --workspace" >&2
    exit 1
fi
if ! grep -qF "Rust $version or newer" README.md; then
    echo "check-rust-version.sh: README.md must say \"Rust $version or newer\"" >&2
    exit 1
fi

"$tools/rustc" --version
# Nothing is linked, so the C libraries need no optimization. Warnings are clippy's job, with the current toolchain.
RUSTC=$tools/rustc CFLAGS=-O0 CARGO_INCREMENTAL=0 \
    "$tools/cargo" check --quiet --locked --workspace --keep-going --target-dir target/rust-version "$@"
