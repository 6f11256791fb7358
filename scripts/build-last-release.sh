#!/usr/bin/env bash
# Builds the last release of scripts/releases.txt from the Git history, for the upgrade tests:
#
#   scripts/build-last-release.sh [PEERS]
#
# The binary is PEERS/last-release/COMMIT/quorate, where the tests find it. PEERS defaults to
# QUORATE_PEERS, or else target/peers. An existing binary stays, and an interrupted build continues.
set -euo pipefail
peers=${1:-${QUORATE_PEERS:-}}
[[ -z $peers ]] || peers=$(realpath -m "$peers")
cd "$(dirname "$0")/.."

folder=$(realpath -m "${peers:-${CARGO_TARGET_DIR:-target}/peers}/last-release")
read -r release commit < <(tail -n 1 scripts/releases.txt)
binary=$folder/$commit/quorate
source=$folder/$commit/source

mkdir -p "$folder"
exec {lock}<"$folder"
flock "$lock"
if [[ -x $binary ]]; then
    echo "build-last-release.sh: $release is in $binary"
    exit
fi

has_commit() { git cat-file -e "$commit^{commit}" 2>/dev/null; }
if ! has_commit && [[ $(git rev-parse --is-shallow-repository 2>/dev/null) == true ]]; then
    git fetch --quiet --depth 1 origin "$commit" || true
fi
if ! has_commit; then
    echo "build-last-release.sh: release $release needs the commit $commit; run this in a Git clone that has it" >&2
    exit 1
fi

find "$folder" -mindepth 1 -maxdepth 1 ! -name "$commit" -exec rm -rf {} +
mkdir -p "$source"
git archive "$commit" | tar -x -C "$source"
cd "$source"

# The tests ask little of this binary, so the cheapest build wins. Its own profiles optimize some crates.
awk '/^\[/ { is_profile = /^\[profile[].]/ } !is_profile' Cargo.toml >manifest
cat - >>manifest <<'PROFILE'
[profile.dev]
debug = false
debug-assertions = false
overflow-checks = false
PROFILE
mv manifest Cargo.toml

# Cargo tells a workspace's crates apart by their relative paths and versions. In a shared target
# directory, it would take those of the release for the current ones.
CARGO_INCREMENTAL=0 QUORATE_GIT_SHA=${commit:0:12} cargo build --quiet --locked -p quorate --target-dir target
mv target/debug/quorate "$binary"
cd ..
rm -rf "$source"
echo "build-last-release.sh: built $release as $binary"
