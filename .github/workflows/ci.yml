# The job `full` runs everything that a change must pass. The others answer sooner, or cover other platforms.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

env:
  CARGO_INCREMENTAL: "0"
  RUSTUP_TOOLCHAIN: 1.100.1

jobs:
  lint:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
      - uses: mamba-org/setup-micromamba@v3
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache: false
      - uses: actions/setup-python@v6
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component rustfmt,clippy
      - run: cargo fmt --all -- --check
      - run: scripts/check-lints.sh
      - run: scripts/check-scripts.sh
      - run: scripts/build-site.sh
      - run: scripts/check-advisories.sh

  linux:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: cargo test --workspace --locked

  full:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    container:
      # The peer programs and the machines that the tests boot come from Debian 12.
      image: rust:1.100.1-bookworm
      # The suites create namespaces, mounts and cgroups. A private cgroup namespace would have
      # processes in its root, which could then limit no child.
      options: --privileged --cgroupns=host --init
      volumes:
        # New loop devices appear only in the host's /dev.
        - /dev:/dev
        # Temporary files must be on a block device, and not on the container's overlay.
        - /mnt/quorate/tmp:/tmp
        - /mnt/quorate/cache:/var/cache/quorate-ci
    steps:
      - run: chmod 1777 /tmp
      - uses: actions/checkout@v5
      - uses: mamba-org/setup-micromamba@v3
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache: false
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: 25
      - uses: actions/setup-python@v6
      - name: Install the tools
        run: |
          git config --global --add safe.directory "$PWD"
          rustup component add rustfmt clippy
          apt-get update
          apt-get install -y --no-install-recommends systemd dbus iproute2 procps e2fsprogs jq sudo \
            maven fonts-dejavu-core
      - run: bash .ci/run

  macos:
    runs-on: macos-15
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: cargo test --locked -p machine -p quorate
