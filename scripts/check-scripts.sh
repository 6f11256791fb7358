#!/usr/bin/env bash
# Lints the shell scripts, the GitHub workflows, and the chart's tests.
set -euo pipefail
cd "$(dirname "$0")/.."

tools=${QUORATE_PEERS:-$PWD/target/peers}/actionlint
[[ -x $tools/actionlint ]] || scripts/install-peers.sh "${tools%/*}" actionlint
"$tools/shellcheck" --external-sources .ci/run scripts/*.sh scripts/release/*.sh crates/testing/conformance/chart/node.sh
"$tools/actionlint" -shellcheck "$tools/shellcheck" .github/workflows/*.yml

linters=${tools%/*}/python-linters
[[ -x $linters/bin/ruff ]] || scripts/install-peers.sh "${tools%/*}" python-linters
cd crates/testing/conformance/chart
"$linters/bin/ruff" check --no-cache
"$linters/bin/ruff" format --check --no-cache
PYTHONPATH=$linters python3 -m mypy --strict --cache-dir /dev/null .
