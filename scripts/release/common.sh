# shellcheck shell=bash
# Functions shared by the scripts that build and verify release artifacts.
# An architecture is `amd64` or `arm64`, as in Debian and OCI.

repository=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd -P)
peers=${QUORATE_PEERS:-$repository/target/peers}

# Sort order, dates and file modes must not depend on the caller.
export LC_ALL=C TZ=UTC
umask 022

warn() { echo "${0##*/}: $*" >&2; }

die() {
    warn "$@"
    exit 1
}

workspace_version() { sed -n '/^version = /{s/.*"\(.*\)"/\1/p;q}' "$repository/Cargo.toml"; }

manifests_hash() {
    cat "$repository"/Cargo.{toml,lock} "$repository"/crates/{quorate,*/*}/Cargo.toml | sha256sum | cut -c 1-64
}

# A PGO profile names functions by their symbols. Prints the inputs that determine those.
pgo_inputs() {
    rustc --version
    rustc --print host-tuple
    echo "manifests $(manifests_hash)"
}

# check_pgo FILE: stops unless FILE is a profile of train-pgo.sh that fits this build.
check_pgo() {
    local trained
    trained=$(tar -xzOf "$1" inputs.txt) || die "$1 is not a profile of scripts/train-pgo.sh"
    diff --unified --label profile --label 'this build' <(echo "$trained") <(pgo_inputs) >&2 ||
        die "$1 does not fit; use its Rust version, architecture and commit, or train a new profile"
}

# peer NAME/FILE: prints the path of a tool from install-peers.sh, and installs it if necessary.
peer() {
    [[ -e $peers/$1 ]] || "$repository/scripts/install-peers.sh" "$peers" "${1%%/*}" >&2
    [[ -e $peers/$1 ]] || die "cannot install ${1%%/*}"
    echo "$peers/$1"
}

# Selects the toolchain of install-cross.sh, unless Rust can already build for arm64.
use_cross_toolchain() {
    [[ ! -d $(rustc --print target-libdir --target aarch64-unknown-linux-gnu) ]] || return 0
    "$repository/scripts/install-cross.sh"
    # shellcheck source=/dev/null
    source "$repository/target/cross/env"
}

check_advisories() {
    [[ -n ${QUORATE_SKIP_ADVISORIES:-} ]] || "$repository/scripts/check-advisories.sh" ||
        die 'the vulnerability check did not pass; set QUORATE_SKIP_ADVISORIES=1 to skip it'
}

# Prints the name that GNU tools, Rust and RPM use for an architecture.
cpu() {
    case $1 in
        amd64) echo x86_64 ;;
        arm64) echo aarch64 ;;
        *) die "unknown architecture \"$1\": expected amd64 or arm64" ;;
    esac
}

is_native() { [[ $(cpu "$1") == "$(uname -m)" ]]; }

binary_arch() {
    case $(readelf --file-header "$1") in
        *X86-64*) echo amd64 ;;
        *AArch64*) echo arm64 ;;
        *) die "$1 is not a Linux program for amd64 or arm64" ;;
    esac
}

is_static() { [[ $(readelf --program-headers "$1") != *INTERP* ]]; }

# gnu_tool ARCH NAME: prints the command of a compiler or of one of the binutils.
gnu_tool() {
    local name=$2
    is_native "$1" || name=$(cpu "$1")-linux-gnu-$2
    command -v "$name" >/dev/null || die "$name is not on PATH; see docs/internals/releasing.md"
    echo "$name"
}

# Prints the path of the emulator for an architecture, or nothing for the native one.
emulator() {
    is_native "$1" || command -v "qemu-$(cpu "$1")-static" ||
        die "running $1 programs requires the package qemu-user-static"
}

# strip_binary FROM TO
strip_binary() {
    local arch strip
    arch=$(binary_arch "$1")
    strip=$(gnu_tool "$arch" strip)
    "$strip" --strip-all -o "$2" "$1"
    chmod 0755 "$2"
}

# Writes a tar archive that depends only on names, modes, contents and SOURCE_DATE_EPOCH.
reproducible_tar() {
    tar --create --format=gnu --sort=name --mtime="@$SOURCE_DATE_EPOCH" \
        --owner=0 --group=0 --numeric-owner "$@"
}

# copy_manual DIRECTORY: the pages, which messages cite, the examples, and every file that they link to.
copy_manual() {
    local paths=({ARCHITECTURE,CHANGELOG,CONTRIBUTING,README,README.zh-CN,SECURITY}.md docs examples)
    local copied=() page link
    while ((${#paths[@]})); do
        tar --create --directory "$repository" --exclude target --exclude node_modules --exclude __pycache__ \
            "${paths[@]}" | tar --extract --no-same-owner --directory "$1"
        copied=("${paths[@]}") paths=()
        # URLs have a colon. What is missing from the repository is code that looks like a link.
        while IFS=: read -r page link; do
            link=${page%"${page##*/}"}$link
            [[ -e $1/$link || ! -e $repository/$link ]] ||
                paths+=("$(realpath --no-symlinks --relative-to "$repository" "$repository/$link")")
        done < <(cd "$1" && grep -rHoP --include '*.md' '\]\(\K[^):#\s]+(?=[)#])' "${copied[@]}")
    done
}
