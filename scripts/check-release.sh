#!/usr/bin/env bash
# Checks that a release is reproducible: builds the current commit again in a clone, from the release's
# PGO profile, and compares every file. Needs root. docs/internals/releasing.md has the other requirements.
#
#   scripts/check-release.sh DIRECTORY      the output of scripts/release.sh
set -euo pipefail
# shellcheck source=scripts/release/common.sh
source "$(dirname "$0")/release/common.sh"

[[ -f ${1:-}/SHA256SUMS ]] || die 'usage: scripts/check-release.sh DIRECTORY'
release=$(realpath "$1")
cd "$repository"
use_cross_toolchain

QUORATE_PEERS=$(realpath -m "${QUORATE_PEERS:-${CARGO_TARGET_DIR:-target}/peers}")
export QUORATE_PEERS
build=$(mktemp -d)
trap 'rm -rf "$build"' EXIT
unset CARGO_TARGET_DIR
git clone --quiet . "$build/clone"

# Training is not deterministic.
QUORATE_PGO=${QUORATE_PGO:-$(echo "$release"/*-pgo-*.tar.gz)} "$build/clone/scripts/release.sh" "$build/again"
scripts/verify-release.sh "$build/again" "$release"
