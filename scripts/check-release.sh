#!/usr/bin/env bash
# Builds the release artifacts of the current commit in two clones, verifies them, and checks that both
# builds are identical. Needs root. docs/releasing.md has the other requirements, and the variables.
set -euo pipefail
cd "$(dirname "$0")/.."

QUORATE_PEERS=$(realpath -m "${QUORATE_PEERS:-${CARGO_TARGET_DIR:-target}/peers}")
export QUORATE_PEERS
scripts/install-peers.sh "$QUORATE_PEERS"
scripts/install-cross.sh
# shellcheck disable=SC1091 # install-cross.sh writes it.
. target/cross/env

builds=$(mktemp -d)
trap 'rm -rf "$builds"' EXIT
unset CARGO_TARGET_DIR
for clone in first second; do git clone --quiet . "$builds/$clone"; done

# Training is not deterministic, so the second build uses the profile of the first.
"$builds/first/scripts/release.sh" "$builds/first.out"
QUORATE_PGO=${QUORATE_PGO:-$(echo "$builds"/first.out/*-pgo-*.tar.gz)} \
    "$builds/second/scripts/release.sh" "$builds/second.out"
"$builds/first/scripts/verify-release.sh" "$builds"/{first,second}.out
