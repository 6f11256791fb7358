#!/usr/bin/env bash
# Builds the binary of the packages and the image: target/static/quorate. It needs no library (decision 0012).
set -euo pipefail
cd "$(dirname "$0")/.."

# With --target, build scripts and macros don't get the flag. They can't be static.
host=$(rustc --print host-tuple)
RUSTFLAGS="${RUSTFLAGS:-} -C target-feature=+crt-static" cargo build --profile dist --locked --target "$host" --target-dir target -p quorate
install -D "target/$host/dist/quorate" target/static/quorate
