#!/usr/bin/env bash
# Checks the console's JavaScript with tsc and eslint. They come from scripts/install-peers.sh.
set -euo pipefail
cd "$(dirname "$0")/.."

tools=${QUORATE_PEERS:-$PWD/target/peers}/console
# Below the tools, so that the copy finds their modules.
copy=$(mktemp -d "$tools/check.XXXXXX")
trap 'rm -rf "$copy"' EXIT
cp -r crates/features/console/{web,tests,package.json,tsconfig.json,eslint.config.js} "$copy"
cd "$copy"
"$tools/node_modules/.bin/tsc"
"$tools/node_modules/.bin/eslint" --max-warnings 0 .
