#!/usr/bin/env bash
# Writes a multi-architecture OCI archive to standard output, without a container daemon:
#
#   scripts/release/image.sh ROOT...      (one result of image-root.sh per architecture)
#
# release.sh sets SOURCE_DATE_EPOCH and QUORATE_GIT_SHA.
set -euo pipefail
# shellcheck source=scripts/release/common.sh
source "$(dirname "$0")/common.sh"

umoci=$(peer umoci/umoci)
version=$(workspace_version)
created=$(date --date="@$SOURCE_DATE_EPOCH" +%FT%TZ)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
layout=$work/layout

# The last stage of the Containerfile is the only definition of the image's settings.
settings=()
while read -r instruction value; do
    read -ra words <<<"$value"
    case $instruction in
        '' | '#'* | COPY) ;;
        ENV) settings+=("${words[@]/#/--config.env=}") ;;
        EXPOSE) for port in "${words[@]}"; do settings+=("--config.exposedports=$port/tcp"); done ;;
        VOLUME) die "a VOLUME in the Containerfile would hide a user's volume at a parent path" ;;
        WORKDIR) settings+=("--config.workingdir=$value") ;;
        CMD)
            mapfile -t words < <(jq -r '.[]' <<<"$value")
            settings+=("${words[@]/#/--config.cmd=}")
            ;;
        *) die "unsupported instruction in the Containerfile: $instruction" ;;
    esac
done < <(sed '1,/^FROM scratch/d' "$repository/Containerfile")
for label in title=Quorate "version=$version" "revision=$QUORATE_GIT_SHA" licenses=Apache-2.0; do
    settings+=("--config.label=org.opencontainers.image.$label")
done

"$umoci" init --layout "$layout"
for root in "$@"; do
    arch=$(binary_arch "$root/usr/local/bin/quorate")
    reproducible_tar -C "$root" . >"$work/layer.tar"
    "$umoci" new --image "$layout:$arch"
    "$umoci" raw add-layer --image "$layout:$arch" --history.created "$created" \
        --history.created_by scripts/image-root.sh "$work/layer.tar"
    "$umoci" config --image "$layout:$arch" --no-history --created "$created" \
        --os linux --architecture "$arch" "${settings[@]}"
done
"$umoci" gc --layout "$layout"

# umoci cannot write an image index. Turn its list of tags into one, and tag that instead.
names=(--arg type application/vnd.oci.image.index.v1+json --arg tag org.opencontainers.image.ref.name)
jq -c "${names[@]}" '{schemaVersion, mediaType: $type, manifests: [.manifests[] |
    {mediaType, digest, size, platform: {os: "linux", architecture: .annotations[$tag]}}]}' \
    "$layout/index.json" >"$work/index"
read -r digest _ < <(sha256sum "$work/index")
# A local import gets the name to which container runtimes expand `quorate:VERSION`.
jq -cn "${names[@]}" --arg digest "sha256:$digest" --arg version "$version" \
    --argjson size "$(wc -c <"$work/index")" '{schemaVersion: 2, mediaType: $type,
    manifests: [{mediaType: $type, $digest, $size, annotations: {($tag): $version,
    "io.containerd.image.name": "docker.io/library/quorate:\($version)"}}]}' \
    >"$layout/index.json"
mv "$work/index" "$layout/blobs/sha256/$digest"
reproducible_tar --mode=go=u-w -C "$layout" oci-layout index.json blobs
