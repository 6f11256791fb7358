#!/usr/bin/env bash
# Makes the packages quorate and etcdctl-v2, in target/packages or $QUORATE_PACKAGES:
#
#   scripts/package.sh [deb] [rpm]      (default: both)
#
# It builds the static binary first. QUORATE_BIN names a binary to take instead, and QUORATE_FAST=1 makes larger packages in less time.
# Before the build it checks the dependencies for known vulnerabilities. QUORATE_SKIP_ADVISORIES=1 builds without that check.
# QUORATE_LEGAL names a directory with the license notices and the SBOM, which scripts/release.sh adds.
# The files of the packages are in packaging/, the lists of them in packaging/Cargo.toml and packaging/rpm/.
set -euo pipefail
# shellcheck source=scripts/release/common.sh
source "$(dirname "$0")/release/common.sh"
cd "$repository"

kinds=${*:-deb rpm}
out=${QUORATE_PACKAGES:-$PWD/target/packages}
binary=${QUORATE_BIN:-$PWD/target/static/quorate}
if [[ -z ${QUORATE_BIN:-} ]]; then
    check_advisories
    scripts/build-static.sh
fi
arch=$(binary_arch "$binary")
qemu=$(emulator "$arch")
run() { ${qemu:+"$qemu"} "$binary" "$@"; }

# The packages' content, in the folder that the tools run in.
stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT
cp -r packaging/. LICENSE "$stage"
version=$(workspace_version)
sed -i "s/^version = .*/version = \"$version\"/" "$stage"/{.,etcdctl-v2}/Cargo.toml
touch "$stage/none.rs"

mkdir "$stage/bin"
strip_binary "$binary" "$stage/bin/quorate"
for name in etcd etcdctl etcdutl; do
    ln -s quorate "$stage/bin/$name"
done

share=$stage/share
mkdir -p "$share"/{bash-completion/completions,zsh/vendor-completions,fish/vendor_completions.d}
for name in quorate etcd etcdctl etcdutl; do
    run completion bash "$name" >"$share/bash-completion/completions/$name"
    run completion zsh "$name" >"$share/zsh/vendor-completions/_$name"
    run completion fish "$name" >"$share/fish/vendor_completions.d/$name.fish"
done
run man "$share/man/man1"
echo '.so man1/quorate.1' >"$share/man/man1/etcd.1"
gzip --best --no-name "$share"/man/man1/*
mkdir "$share/quorate"
cp packaging/{service.sh,etcd.service,etcd.conf,drop-ins/*} "$share/quorate"
mkdir -p "$share/doc/quorate"
[[ -z ${QUORATE_LEGAL:-} ]] || cp "$QUORATE_LEGAL"/* "$share/doc/quorate"
copy_manual "$share/doc/quorate"
# Debian Policy 12.7.
gzip --best --no-name >"$share/doc/quorate/changelog.Debian.gz" <<END
quorate ($version-1) unstable; urgency=medium

  * Release $version. CHANGELOG.md lists the changes.

 -- $(sed -n 's/^maintainer = "\(.*\)"/\1/p' packaging/Cargo.toml)  $(date --utc --rfc-email --date "@${SOURCE_DATE_EPOCH:-$EPOCHSECONDS}")
END
# A static binary needs no library package, and dpkg-shlibdeps cannot read a foreign one.
# A second dependency would break reproducibility: cargo-deb lists them in random order.
if is_static "$binary"; then
    sed -i 's/[$]auto, //' "$stage/Cargo.toml"
fi

mkdir -p "$out"
cd "$stage"
for kind in $kinds; do
    case $kind in
        deb)
            cargo_deb=$(peer cargo-deb/cargo-deb)
            for folder in . etcdctl-v2; do
                (cd $folder && "$cargo_deb" --quiet --no-build --no-strip --output "$out/" \
                    --target "$(cpu "$arch")-unknown-linux-gnu" ${QUORATE_FAST:+--fast -Z gz})
            done
            ;;
        rpm)
            rpmbuild=$(command -v rpmbuild || peer rpm/bin/rpmbuild)
            "$rpmbuild" --quiet -bb --define "version $version" --define "stage $stage" --define "_topdir $stage/rpmbuild" \
                --define "_tmppath $stage" --define "_dbpath $stage/rpmdb" --define "_rpmdir $out" \
                --target "$(cpu "$arch")-linux" --define '_buildhost localhost' \
                --define 'use_source_date_epoch_as_buildtime 1' ${QUORATE_FAST:+--define 'fast 1'} \
                --define 'clamp_mtime_to_source_date_epoch 1' \
                --define '_build_name_fmt %%{NAME}-%%{VERSION}-%%{RELEASE}.%%{ARCH}.rpm' rpm/*.spec
            ;;
        *)
            echo "package.sh: unknown package format: $kind" >&2
            exit 2
            ;;
    esac
done
ls -l "$out"
