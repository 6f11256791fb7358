#!/usr/bin/env bash
# Writes LICENSE, THIRD-PARTY-NOTICES and sbom.cdx.json (CycloneDX) for the static binary:
#
#   scripts/release/sbom.sh ARCH DIRECTORY
#
# Cargo's SBOM tools know only crates. The binary also contains C libraries, glibc and Rust's own
# library. release.sh sets SOURCE_DATE_EPOCH and QUORATE_GIT_SHA.
set -euo pipefail
shopt -s inherit_errexit
# shellcheck source=scripts/release/common.sh
source "$(dirname "$0")/common.sh"

arch=$1 out=$(realpath -m "$2")
cd "$repository"
target=$(cpu "$arch")-unknown-linux-gnu
compiler=$(gnu_tool "$arch" gcc)
rust_licenses=$(rustc --print sysroot)/share/doc/rust/licenses
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# The crates in the binary. `cargo metadata` alone would add those of tests and build scripts.
linked_crates() {
    cargo tree --locked -p quorate --target "$target" --edges normal,no-proc-macro --prefix none |
        awk '{ print $1, $2 }' >"$work/linked"
    cargo metadata --locked --format-version 1 --filter-platform "$target" |
        jq -c --rawfile linked "$work/linked" --arg own "$PWD/crates/" '
            ($linked | split("\n")) as $linked | .packages | sort_by(.name, .version)[]
            | select("\(.name) v\(.version)" | IN($linked[]))
            | select(.manifest_path | startswith($own) | not)
            | {name, version, authors, links, license: (.license | gsub(" */ *"; " OR ")),
               purl: "pkg:cargo/\(.name)@\(.version | @uri)",
               directory: (.manifest_path | rtrimstr("/Cargo.toml"))}'
}

# macro HEADER NAME
macro() { awk -v name="$2" '$1 == "#define" && $2 == name { print $3 }' "$1" | tr -d '"' | grep .; }

# notice TITLE FILE...
notice() {
    local file
    printf '\n======== %s\n' "$1"
    for file in "${@:2}"; do
        printf '\n-------- %s\n\n' "${file##*/}"
        cat "$file"
    done
}

# The vendor and product under which scanners look up a component. No such name is known for
# mimalloc, so its name follows the convention.
declare -A cpes=([aws-lc]=amazon:aws_libcrypto [mimalloc]=microsoft:mimalloc [libzstd]=facebook:zstandard
    [glibc]=gnu:glibc [libgcc]=gnu:gcc [rust-std]=rust-lang:rust)

os_release() { sed -n "s/^$1=//p" /etc/os-release | tr -d '"'; }

# component NAME VERSION LICENSE PURL[?QUALIFIERS] FILE...: adds something that is not a crate.
component() {
    jq -cn --arg name "$1" --arg version "$2" --arg license "$3" --arg purl "$4" --arg cpe "${cpes[$1]:-}" '
        {$name, $version, $license, purl: ($purl | split("?") | .[0] += "@\($version | @uri)" | join("?"))}
        | if $cpe != "" then .cpe = "cpe:2.3:a:\($cpe):\($version | split("-")[0]):*:*:*:*:*:*:*" else . end
        ' >>"$work/others"
    notice "$1 $2 ($3)" "${@:5}"
}

# debian_component NAME LICENSE FILE: adds the Debian package that FILE belongs to.
debian_component() {
    local package version vendor source
    package=$(dpkg-query --search "$(realpath "$3")" | cut -d: -f1)
    version=$(dpkg-query --show --showformat '${Version}\n' "$package" | sort -u)
    vendor=$(os_release ID)
    # Advisories name the source package. A package for cross-compiling repackages that source.
    source=$(dpkg-query --show --showformat '${source:Package}\n' "$package" | sort -u |
        sed 's/^cross-toolchain-base$/glibc/; s/-cross$//')
    component "$1" "$version" "$2" "pkg:deb/$vendor/$package?distro=$vendor-$(os_release VERSION_ID)&upstream=$source" \
        "/usr/share/doc/$package/copyright"
}

# bundled_library CRATE DIRECTORY VERSION LICENSE: adds the C code of a crate that links some.
bundled_library() {
    local version
    case $1 in
        aws-lc-rs) ;; # Its `links` key only forwards metadata.
        aws-lc-sys)
            version=$(macro "$2/aws-lc/include/openssl/base.h" AWSLC_VERSION_NUMBER_STRING)
            component aws-lc "$version" "$4" pkg:generic/aws-lc "$2/aws-lc/LICENSE"
            ;;
        libmimalloc-sys)
            version=$(macro "$2/mimalloc/include/mimalloc.h" MI_MALLOC_VERSION)
            version=$((version / 10000)).$((version / 100 % 100)).$((version % 100))
            component mimalloc "$version" MIT pkg:generic/mimalloc "$2/mimalloc/LICENSE"
            ;;
        zstd-sys)
            component libzstd "${3#*+zstd.}" BSD-3-Clause pkg:generic/zstd "$2/zstd/LICENSE"
            ;;
        *) die "$1 links a native library; add it to bundled_library" ;;
    esac
}

crate_notices() {
    local name version license directory links authors files
    jq -r '[.name, .version, .license, .directory, .links != null, (.authors | join(", "))] | @tsv' \
        "$work/crates" >"$work/table"
    while IFS=$'\t' read -r name version license directory links authors; do
        mapfile -t files < <(find "$directory" -type f -regextype egrep \
            -iregex '.*/(licen[cs]e|copying|copyright|notice)[^/]*' | sort)
        notice "$name $version ($license)${authors:+ by $authors}" "${files[@]}"
        [[ ${#files[@]} -gt 0 ]] || echo 'The crate has no license file; see the standard texts.'
        [[ $links == false ]] || bundled_library "$name" "$directory" "$version" "$license"
    done <"$work/table"
}

notices() {
    cat <<END
Quorate $(workspace_version) for linux/$arch contains the third-party software listed below.
Only the container image contains ca-certificates.

The GNU C Library is linked statically, under the LGPL 2.1 or later. You may modify the library and
link Quorate with your version: run scripts/build-static.sh in the source archive of this release.
END
    crate_notices
    component rust-std "$(rustc --version | cut -d' ' -f2)" '(MIT OR Apache-2.0) AND Unicode-3.0' \
        pkg:generic/rust
    echo 'Copyright The Rust Project Contributors; see the standard texts.'
    debian_component glibc LGPL-2.1-or-later "$("$compiler" -print-file-name=libc.a)"
    # The compiler need not be Debian's.
    component libgcc "$("$compiler" -dumpfullversion)" 'GPL-3.0-or-later WITH GCC-exception-3.1' pkg:generic/libgcc
    echo 'Copyright Free Software Foundation, Inc.; see the standard texts.'
    debian_component ca-certificates MPL-2.0 /usr/share/ca-certificates/mozilla
    notice 'Standard license texts' /usr/share/common-licenses/{Apache-2.0,GPL-3,LGPL-2.1,MPL-2.0} \
        "$rust_licenses"/{MIT,Unicode-3.0,LLVM-exception,GCC-exception-3.1}.txt
}

sbom() {
    awk -F'"' '/^name/ { name = $2 } /^version/ { version = $2 }
        /^checksum/ { printf "{\"%s %s\": \"%s\"}\n", name, version, $2 }' Cargo.lock >"$work/sums"
    jq --slurp --slurpfile sums "$work/sums" --arg version "$(workspace_version)" \
        --arg os "$(os_release ID)" --arg os_version "$(os_release VERSION_ID)" \
        --arg target "$target" '($sums | add) as $sums | {
        bomFormat: "CycloneDX", specVersion: "1.5", version: 1,
        metadata: {
            timestamp: (env.SOURCE_DATE_EPOCH | tonumber | todate),
            component: {
                type: "application", "bom-ref": "quorate", name: "quorate", $version,
                licenses: [{expression: "Apache-2.0"}],
                properties: [{name: "quorate:commit", value: env.QUORATE_GIT_SHA},
                             {name: "quorate:target", value: $target}]}},
        components: (map({
            type: "library", "bom-ref": .purl, name, version, purl,
            licenses: [{expression: .license}],
            hashes: [{alg: "SHA-256", content: ($sums["\(.name) \(.version)"] // empty)}]}
            + if .cpe then {cpe} else {} end)
            + [{type: "operating-system", name: $os, version: $os_version,
                description: "The distribution that the deb packages come from"}]),
        dependencies: [{ref: "quorate", dependsOn: map(.purl)}]}' "$work/crates" "$work/others"
}

install -D -m 0644 LICENSE "$out/LICENSE"
linked_crates >"$work/crates"
notices >"$out/THIRD-PARTY-NOTICES"
sbom >"$out/sbom.cdx.json"
