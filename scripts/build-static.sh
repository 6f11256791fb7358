#!/usr/bin/env bash
# Builds the static binary of the packages and the image (decision 0012), reproducibly:
#
#   scripts/build-static.sh                  target/static/quorate, for this machine
#   scripts/build-static.sh amd64|arm64      target/static/quorate-ARCH
#
#   QUORATE_PROFILE   Cargo profile (default: dist)
#   QUORATE_PGO       a profile of a release or of train-pgo.sh, for profile-guided optimization
#                     (decision 0024; default: off)
set -euo pipefail
# shellcheck source=scripts/release/common.sh
source "$(dirname "$0")/release/common.sh"
pgo=${QUORATE_PGO:-off}
[[ $pgo == off ]] || pgo=$(realpath -m "$pgo")
cd "$repository"

[[ $# -le 1 ]] || die 'usage: scripts/build-static.sh [amd64|arm64]'
profile=${QUORATE_PROFILE:-dist}
target=$(rustc --print host-tuple)
if [[ $# -gt 0 ]]; then
    target=$(cpu "$1")-unknown-linux-gnu
    compiler=$(gnu_tool "$1" gcc)
    suffix=${target//-/_}
    export "CC_$suffix=$compiler" "CARGO_TARGET_${suffix^^}_LINKER=$compiler"
fi

# Panic messages and C assertions contain source paths. The last matching prefix applies.
cargo fetch --locked --target "$target"
rust_commit=$(rustc --version --verbose | sed -n 's/^commit-hash: //p')
prefixes=("$PWD=/quorate" "$(rustc --print sysroot)/lib/rustlib/src/rust=/rustc/$rust_commit")
for registry in "${CARGO_HOME:-$HOME/.cargo}"/registry/src/*; do
    prefixes+=("$registry=/crates")
done

# With --target, build scripts and macros don't get these flags. They can't be static.
read -ra flags <<<"${RUSTFLAGS:-}"
flags+=(-Ctarget-feature=+crt-static "${prefixes[@]/#/--remap-path-prefix=}")

if [[ $pgo != off ]]; then
    [[ $profile == dist && $target == "$(rustc --print host-tuple)" ]] ||
        die "QUORATE_PGO requires the Cargo profile dist and this machine's architecture"
    check_pgo "$pgo"
    # tar restores the file's time, so Cargo rebuilds only when the hash in the path changes.
    unpacked=$PWD/target/pgo/$(sha256sum <"$pgo" | cut -c 1-16)
    mkdir -p "$unpacked"
    tar -xzf "$pgo" -C "$unpacked" counts.profdata
    flags+=("-Cprofile-use=$unpacked/counts.profdata")
fi

# Both encodings allow spaces in paths.
CARGO_ENCODED_RUSTFLAGS=$(IFS=$'\x1f' && echo "${flags[*]}")
CFLAGS="${CFLAGS:-}$(printf ' -ffile-prefix-map=%q' "${prefixes[@]}")"
# Otherwise GCC inlines no global function, which includes the fast paths of mimalloc.
CFLAGS+=' -fno-semantic-interposition'
export CARGO_ENCODED_RUSTFLAGS CFLAGS CC_SHELL_ESCAPED_FLAGS=1 CARGO_INCREMENTAL=0
# The SBOM describes the bundled C libraries, so never link those of the system.
export AWS_LC_SYS_USE_SYSTEM=0
unset ZSTD_SYS_USE_PKG_CONFIG
# The caller's value would override the one in .cargo/config.toml.
unset AWS_LC_SYS_NO_JITTER_ENTROPY
# mimalloc embeds __DATE__. A constant, unlike the commit's date, also holds for cached objects.
export SOURCE_DATE_EPOCH=0

cargo build --profile "$profile" --locked --target "$target" --target-dir target -p quorate
[[ $profile != dev ]] || profile=debug
install -D "target/$target/$profile/quorate" "target/static/quorate${1:+-$1}"
