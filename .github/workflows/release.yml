# Builds and verifies the artifacts of a tag, and attaches them to a draft release.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: rust:1.100.1-bookworm
      # The PGO training and the verification create namespaces.
      options: --privileged
    steps:
      - uses: actions/checkout@v5
      - uses: mamba-org/setup-micromamba@v3
      - name: Check that the tag matches the version
        run: grep -xF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: Install the tools
        run: |
          git config --global --add safe.directory "$PWD"
          rustup target add aarch64-unknown-linux-gnu
          rustup component add llvm-tools
          apt-get update
          apt-get install -y --no-install-recommends jq iproute2 procps python3-pip \
            gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user-static
      - run: scripts/release.sh target/artifacts
      - run: scripts/verify-release.sh target/artifacts
      - uses: actions/upload-artifact@v6
        with:
          name: artifacts
          path: target/artifacts

  draft:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
      - uses: actions/download-artifact@v7
        with:
          name: artifacts
          path: artifacts
      - name: Create the draft, with this version's section of the changelog
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          awk -v version="${GITHUB_REF_NAME#v}" '/^## / { on = $2 == version; next } on' CHANGELOG.md |
            gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes-file - artifacts/*
