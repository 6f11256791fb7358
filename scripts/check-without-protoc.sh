#!/usr/bin/env bash
# Builds the last commit from outside the checkout while protoc is unusable, as on Apple Silicon:
#
#   scripts/check-without-protoc.sh library    raft's messages, with the manifest in docs/deploy/platforms.md
#   scripts/check-without-protoc.sh program    `cargo install --git`
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
cd "$scratch"
export PROTOC=/bin/false CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$root/target/outside}

case ${1:-} in
    library)
        cargo init --quiet --vcs none --name outside
        sed -i '/^\[dependencies\]/d' Cargo.toml
        sed -n "/^\[dependencies\]/,/^protobuf-build/ { s|URL|file://$root|; p }" \
            "$root/docs/deploy/platforms.md" >>Cargo.toml
        cargo check -p raft-proto
        ;;
    program)
        cargo install --debug --git "file://$root" --root . quorate
        bin/quorate version
        ;;
    *)
        echo "usage: $0 library|program" >&2
        exit 2
        ;;
esac
