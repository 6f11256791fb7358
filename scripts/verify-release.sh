#!/usr/bin/env bash
# Checks the output of release.sh, and runs a member from each artifact. It needs root.
#
#   scripts/verify-release.sh DIRECTORY [OTHER]      OTHER is a second build, which must be identical
#
# QUORATE_ARCHS names the expected architectures (default: "amd64 arm64"). Set QUORATE_PGO=off for
# a release without a PGO profile.

# shellcheck disable=SC2317,SC2329 # `check` calls the functions by name.
set -euo pipefail
# shellcheck source=scripts/release/common.sh
source "$(dirname "$0")/release/common.sh"

[[ -f ${1:-}/SHA256SUMS ]] || die 'usage: scripts/verify-release.sh DIRECTORY [OTHER]'
[[ $EUID == 0 ]] || die 'run it as root: the members start in private namespaces'
release=$(realpath "$1") other=${2:+$(realpath "$2")}
read -ra archs <<<"${QUORATE_ARCHS:-amd64 arm64}"
skopeo=$(peer skopeo/bin/skopeo)
umoci=$(peer umoci/umoci)
helm=$(peer helm/helm)
lychee=$(peer site/lychee)
peer rpm/bin/rpmbuild >/dev/null
peer cyclonedx/cyclonedx >/dev/null
smoke_test=$repository/scripts/release/smoke-test.sh
version=$(workspace_version)
name=quorate-v$version
image=oci-archive:$release/$name-image.oci.tar:$version
commit=$(git get-tar-commit-id < <(gzip -dc "$release/$name-source.tar.gz"))
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
failed=0

# check TITLE COMMAND...: shows the end of the command's trace if it fails, and continues.
check() {
    local status
    # In a condition, Bash would ignore failures inside the function.
    set +e
    (
        set -ex
        "${@:2}"
    ) >"$work/trace" 2>&1
    status=$?
    set -e
    if [[ $status == 0 ]]; then
        echo "ok      $1"
    else
        echo "FAILED  $1"
        tail -n 15 "$work/trace" | cut -c 1-200 | sed 's/^/        /'
        failed=1
    fi
}

checksums() {
    cd "$release"
    sha256sum -- * | grep -v ' SHA256SUMS$' | diff SHA256SUMS -
}

source_archive() {
    tar -xzOf "$release/$name-source.tar.gz" "$name/crates/quorate/archive-commit.txt" |
        grep -x "$commit"
}

pgo_profile() {
    tar -xzf "$release/$name"-pgo-*.tar.gz counts.profdata inputs.txt
    [[ -s counts.profdata ]]
    grep -x "manifests $(manifests_hash)" inputs.txt
}

chart() {
    "$helm" template db "$release/quorate-$version.tgz" --set tls.client.enabled=true | grep -E "image: .*:$version\"?$"
}

image_index() {
    "$skopeo" inspect --raw "$image" | jq -r '.manifests[].platform | "\(.os)/\(.architecture)"' |
        sort | diff <(printf 'linux/%s\n' "${archs[@]}" | sort) -
}

# The remaining checks are for $arch. Its archive is unpacked in $top.

# same_contents BINARY DOCUMENTS
same_contents() {
    cmp "$1" "$top/quorate"
    cmp "$2/THIRD-PARTY-NOTICES" "$release/$top.notices.txt"
    cmp "$2/sbom.cdx.json" "$release/$top.cdx.json"
    cmp "$2/LICENSE" "$repository/LICENSE"
}

archive() {
    tar -xzf "$release/$top.tar.gz"
    same_contents "$top/etcd" "$top"
    "$smoke_test" "$top" 0 / /etcd
}

# The excluded addresses are placeholders in the help of options.
manual() {
    "$lychee" --offline --include-fragments --no-progress --exclude '/(PATH|HOST:PORT)$' "$top/**/*.md"
}

binary() {
    local qemu alignment
    [[ $(binary_arch "$top/quorate") == "$arch" ]]
    is_static "$top/quorate"
    qemu=$(emulator "$arch")
    ${qemu:+"$qemu"} "$top/quorate" version | tee version
    grep -x "Quorate Version: $version" version
    grep -x "Git SHA: ${commit:0:12}" version
    if strings "$top/quorate" | grep -F -e "$repository/target/" -e /registry/src/; then
        die 'the binary contains paths of the build machine'
    fi
    # arm64 kernels use pages of up to 64 KiB.
    for alignment in $(readelf -lW "$top/quorate" | awk '$1 == "LOAD" { print $NF }'); do
        [[ $arch != arm64 || $alignment -ge 65536 ]]
    done
}

deb() {
    local package=$release/quorate_$version-1_$arch.deb
    [[ $(dpkg-deb --field "$package" Architecture) == "$arch" ]]
    dpkg-deb --extract "$package" "deb-$arch"
    same_contents "deb-$arch"/usr/{bin/quorate,share/doc/quorate}
    "$smoke_test" "deb-$arch" 0 / /usr/bin/etcd
}

rpm() {
    local tools=$peers/rpm/root/usr
    mkdir "rpm-$arch"
    LD_LIBRARY_PATH=$tools/lib/$(uname -m)-linux-gnu RPM_CONFIGDIR=$tools/lib/rpm \
        PATH=$tools/bin:$PATH rpm2archive - <"$release/quorate-$version-1.$(cpu "$arch").rpm" |
        tar -xz -C "rpm-$arch"
    same_contents "rpm-$arch"/usr/{bin/quorate,share/doc/quorate}
    "$smoke_test" "rpm-$arch" 0 / /usr/bin/etcd
}

# container USER: runs the image's own command, environment and working directory.
container() {
    local bundle=image-$arch-$1 process
    # The policy is about signatures, which the image lacks. Both tools verify the digests.
    "$skopeo" --insecure-policy --override-arch "$arch" copy "$image" "oci:layout:$arch"
    [[ $("$skopeo" inspect --config "oci:layout:$arch" | jq -r .architecture) == "$arch" ]]
    # A declared volume would hide a user's volume at a parent path.
    "$skopeo" inspect --config "oci:layout:$arch" | jq -e '.config.Volumes | length == 0'
    "$umoci" unpack --image "layout:$arch" "$bundle"
    same_contents "$bundle"/rootfs/usr/{local/bin/quorate,share/doc/quorate}
    mapfile -t process < <(jq -r '.process | .cwd, .args[0], .env[]' "$bundle/config.json")
    "$smoke_test" "$bundle/rootfs" "$1" "${process[@]}"
}

sbom() {
    PYTHONPATH=$peers/cyclonedx python3 - "$release/$top.cdx.json" <<'END'
import sys
from cyclonedx.schema import SchemaVersion
from cyclonedx.validation.json import JsonStrictValidator
sys.exit(JsonStrictValidator(SchemaVersion.V1_5).validate_str(open(sys.argv[1]).read()))
END
    jq -e '["aws-lc", "mimalloc", "libzstd", "glibc", "libgcc", "rust-std"] - [.components[].name]
        == []' "$release/$top.cdx.json"
    # Scanners match these identifiers.
    jq -e 'all(.components[] | select(.purl); .cpe or (.purl | test("^pkg:cargo/|distro=.*upstream=")))' \
        "$release/$top.cdx.json"
    # Panic messages name source files, which gives an independent list of linked crates.
    jq -r '.components[] | "\(.name)-\(.version)"' "$release/$top.cdx.json" | sort -u >listed
    strings "$top/quorate" | grep -oP '/crates/\K[\w-]+-\d+\.\d+\.\d+[^/]*' | sort -u >linked
    comm -13 listed linked | diff /dev/null -
}

notices() {
    local file=$release/$top.notices.txt text
    jq -r '.components[] | select(.type == "library") | "\(.name) \(.version)"' "$release/$top.cdx.json" | sort >listed
    awk '$1 == "========" && $3 ~ /^[0-9]/ { print $2, $3 }' "$file" | sort | diff listed -
    for text in 'GNU LESSER GENERAL PUBLIC LICENSE' 'GCC RUNTIME LIBRARY EXCEPTION' \
        'Microsoft Corporation, Daan Leijen' 'For Zstandard software' 'BoringSSL'; do
        grep -qF "$text" "$file"
    done
}

check 'checksums cover every file' checksums
check 'the source archive names its commit' source_archive
[[ ${QUORATE_PGO:-} == off ]] || check 'the PGO profile is published, and fits the manifests' pgo_profile
check 'the chart renders with the image of this version' chart
check 'the image lists every architecture' image_index
for arch in "${archs[@]}"; do
    top=$name-linux-$arch
    check "$arch: put and get from the archive" archive
    check "$arch: the links of the archive's manual resolve" manual
    check "$arch: put and get from the .deb" deb
    check "$arch: put and get from the .rpm" rpm
    check "$arch: put and get from the image, as root" container 0
    check "$arch: put and get from the image, as user 10001" container 10001
    check "$arch: the binary is static, names its commit, and has no build paths" binary
    check "$arch: the SBOM is valid and lists the linked code" sbom
    check "$arch: every component has a notice" notices
done
[[ -z $other ]] || check 'the two builds are identical' diff --brief "$release" "$other"
exit "$failed"
