#!/usr/bin/env bash
# Installs the cross toolchains for Linux on arm64 and for macOS, on Debian or Ubuntu for x86-64.
#
#   scripts/install-cross.sh [FOLDER]      (default: target/cross)
#   . FOLDER/env                           selects them in the current shell
#
# rustup adds the targets. Zig and cargo-zigbuild go into FOLDER, with pip. GCC for arm64 and QEMU
# are system packages, and need root if they are missing.
set -euo pipefail

cross=$(realpath -m "${1:-$(dirname "$0")/../target/cross}")
mkdir -p "$cross"

if ! hash aarch64-linux-gnu-gcc qemu-aarch64-static 2>/dev/null; then
    apt-get update -qq
    apt-get install -qq -y --no-install-recommends \
        gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user-static
fi
rustup target add aarch64-unknown-linux-gnu aarch64-apple-darwin
if [ ! -x "$cross/zig/bin/cargo-zigbuild" ]; then
    python3 -m venv "$cross/zig"
    "$cross/zig/bin/pip" install -q ziglang==0.17.1 cargo-zigbuild==0.24.1
fi

cat >"$cross/env" <<END
export PATH="\$PATH:$cross/zig/bin"
export CARGO_ZIGBUILD_PYTHON_PATH="$cross/zig/bin/python3"
export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc
END
