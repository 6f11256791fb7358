#!/usr/bin/env bash
# Lints the scripts, the GitHub workflows, the Python examples, the site's build and the chart's tests.
# Also lints the workload benchmark, and runs its unit tests.
set -euo pipefail
cd "$(dirname "$0")/.."

tools=${QUORATE_PEERS:-$PWD/target/peers}/actionlint
[[ -x $tools/actionlint ]] || scripts/install-peers.sh "${tools%/*}" actionlint
"$tools/shellcheck" --external-sources .ci/run examples/*.sh scripts/*.sh scripts/release/*.sh crates/testing/conformance/chart/node.sh
"$tools/actionlint" -shellcheck "$tools/shellcheck" .github/workflows/*.yml

workloads=crates/testing/bench/workloads
consul=crates/testing/conformance/clients/consul
diff /dev/null <(gofmt -l "$workloads" "$consul" 2>&1)
go vet -C "$consul/go" .
go vet -C "$workloads" ./...
go test -C "$workloads" ./report

linters=${tools%/*}/python-linters
[[ -x $linters/bin/ruff ]] || scripts/install-peers.sh "${tools%/*}" python-linters
"$linters/bin/ruff" check --no-cache --target-version py315 --config 'src = ["examples/python"]' examples/python scripts site "$consul"
"$linters/bin/ruff" format --check --no-cache examples/python scripts site "$consul"
# etcd3 and grpc have no type information.
PYTHONPATH=$linters python3 -m mypy --strict --ignore-missing-imports --cache-dir /dev/null examples/python scripts site "$consul"
cd crates/testing/conformance/chart
"$linters/bin/ruff" check --no-cache
"$linters/bin/ruff" format --check --no-cache
PYTHONPATH=$linters python3 -m mypy --strict --cache-dir /dev/null .
