#!/usr/bin/env bash
# Builds all artifacts of a release from the current commit (docs/internals/releasing.md):
#
#   scripts/release.sh [DIRECTORY]      (default: target/artifacts/COMMIT)
#
#   QUORATE_ARCHS              architectures (default: "amd64 arm64")
#   QUORATE_PROFILE            Cargo profile (default: dist)
#   QUORATE_PGO                the published PGO profile of the release to reproduce, or `off`
#                              (default: train a new profile)
#   QUORATE_BINARIES           directory with prebuilt `quorate-ARCH` files; nothing is compiled
#   QUORATE_SKIP_ADVISORIES=1  skips the vulnerability check
#   SOURCE_DATE_EPOCH          time of all packaged files (default: that of the commit)
set -euo pipefail
# shellcheck source=scripts/release/common.sh
source "$(dirname "$0")/release/common.sh"

[[ $# -le 1 && ${1:-} != -* ]] || die 'usage: scripts/release.sh [DIRECTORY]'
[[ -e $repository/.git ]] || die 'a release must be built from a Git clone'
commit=$(git -C "$repository" rev-parse HEAD)
export QUORATE_GIT_SHA=${commit:0:12}
out=$(realpath -m "${1:-$repository/target/artifacts/$QUORATE_GIT_SHA}")
binaries=$(realpath -m "${QUORATE_BINARIES:-$repository/target/static}")
pgo=${QUORATE_PGO:-train}
[[ $pgo == train || $pgo == off ]] || pgo=$(realpath -m "$pgo")
cd "$repository"
read -ra archs <<<"${QUORATE_ARCHS:-amd64 arm64}"
version=$(workspace_version)
name=quorate-v$version
export SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct)}

# uses_pgo ARCH: training runs the binary, so only this machine's architecture has a profile.
uses_pgo() {
    [[ $pgo != off && -z ${QUORATE_BINARIES:-} && ${QUORATE_PROFILE:-dist} == dist ]] && is_native "$1"
}

# Finds mistakes and missing tools before the long compilation.
preflight() {
    local arch tool has_pgo=
    [[ ! -e $out || -z $(ls -A "$out") ]] || die "$out is not empty; remove it or name another"
    [[ -z $(git status --porcelain) ]] || die 'there are uncommitted changes; run: git status'
    grep -qxF "## $version" CHANGELOG.md || die "CHANGELOG.md has no section \"## $version\""
    for tool in jq readelf dpkg-query; do
        command -v "$tool" >/dev/null || die "$tool is not on PATH; see docs/internals/releasing.md"
    done
    for arch in "${archs[@]}"; do
        tool=$(cpu "$arch")-unknown-linux-gnu
        [[ -d $(rustc --print target-libdir --target "$tool") ]] ||
            die "Rust lacks a target; run: rustup target add $tool"
        gnu_tool "$arch" gcc >/dev/null
        emulator "$arch" >/dev/null
        if uses_pgo "$arch"; then has_pgo=1; fi
    done
    if [[ $pgo != train && $pgo != off ]]; then
        [[ -n $has_pgo ]] || die "QUORATE_PGO requires a dist build for this machine's architecture"
        check_pgo "$pgo"
    fi
    peer umoci/umoci >/dev/null
    check_advisories
}

# compile ARCH: builds the binary from the same PGO profile that the release publishes.
compile() {
    local published=$stage/$name-pgo-$1.tar.gz
    if ! uses_pgo "$1"; then
        published=off
    elif [[ $pgo == train ]]; then
        scripts/train-pgo.sh "$published"
    else
        install -m 0644 "$pgo" "$published"
    fi
    QUORATE_PGO=$published scripts/build-static.sh "$1"
}

# tarball PARENT DIRECTORY
tarball() { reproducible_tar --mode=u+w,go=u-w -C "$1" "$2" | gzip --no-name; }

chart() {
    local helm
    helm=$(peer helm/helm)
    mkdir "$work/chart"
    "$helm" package packaging/helm/quorate --version "$version" --app-version "$version" \
        --destination "$work/chart" >/dev/null
    # Helm records file times.
    tar -xzf "$work/chart/quorate-$version.tgz" -C "$work/chart"
    tarball "$work/chart" quorate >"$stage/quorate-$version.tgz"
}

# archive ARCH BINARY LEGAL: etcd's layout, one directory with the programs at its top.
archive() {
    local top=$name-linux-$1 program
    mkdir "$work/$top"
    strip_binary "$2" "$work/$top/quorate"
    # Copies, not links: installers extract or move single programs.
    for program in etcd etcdctl etcdutl; do
        cp "$work/$top/quorate" "$work/$top/$program"
    done
    cp "$3"/* "$work/$top"
    copy_manual "$work/$top"
    ln -s docs "$work/$top/Documentation"
    tarball "$work" "$top" >"$stage/$top.tar.gz"
}

# image_root ARCH BINARY LEGAL
image_root() {
    scripts/image-root.sh "$2" "$work/roots/$1"
    install -D -m 0644 -t "$work/roots/$1/usr/share/doc/quorate" "$3"/*
}

preflight
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
stage=$work/artifacts
mkdir "$stage"

chart
git archive --prefix="$name/" HEAD | gzip --no-name >"$stage/$name-source.tar.gz"
for arch in "${archs[@]}"; do
    binary=$binaries/quorate-$arch legal=$work/legal-$arch
    scripts/release/sbom.sh "$arch" "$legal"
    cp "$legal/sbom.cdx.json" "$stage/$name-linux-$arch.cdx.json"
    cp "$legal/THIRD-PARTY-NOTICES" "$stage/$name-linux-$arch.notices.txt"

    [[ -n ${QUORATE_BINARIES:-} ]] || compile "$arch"
    [[ $(binary_arch "$binary") == "$arch" ]] || die "$binary is not a program for $arch"
    archive "$arch" "$binary" "$legal"
    QUORATE_BIN=$binary QUORATE_LEGAL=$legal QUORATE_PACKAGES=$stage scripts/package.sh >/dev/null
    image_root "$arch" "$binary" "$legal"
done
scripts/release/image.sh "$work"/roots/* >"$stage/$name-image.oci.tar"

(cd "$stage" && sha256sum -- *) >"$work/SHA256SUMS"
mkdir -p "$out"
mv "$stage"/* "$work/SHA256SUMS" "$out"
echo "Quorate $version ($QUORATE_GIT_SHA) is in $out:"
cat "$out/SHA256SUMS"
