#!/usr/bin/env bash
# Plants known defects, one after the other, in the code that the simulator runs, and fails unless it notices each of them.
# With names, only these. With --search, it looks for their seeds anew. The defects: crates/core/storage/src/planted.rs.
set -euo pipefail
cd "$(dirname "$0")/.."

# A wrapper instead of RUSTFLAGS: dependencies stay as they are built, and other builds of the workspace stay beside this one.
# With --workspace they have the features of the other tests, and are not built a second time.
RUSTC_WORKSPACE_WRAPPER="$PWD/scripts/rustc-planted.sh" cargo test --quiet --locked --profile search --workspace --test planted_defects -- "$@"
