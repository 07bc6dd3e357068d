name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  # As the runner's user, which is not root.
  default:
    name: Default tests, stable Rust
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: rustup update stable && rustup default stable
      - uses: Swatinem/rust-cache@v2
        with:
          cache-on-failure: true
      - run: cargo test --workspace --locked --no-fail-fast

  # The Rust tests need Linux.
  macos:
    name: Smoke test on macOS
    runs-on: macos-15
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: rustup update stable && rustup default stable
      - uses: Swatinem/rust-cache@v2
        with:
          cache-on-failure: true
      - run: cargo build --locked -p hubbub-server -p hubbub-cli
      - run: packaging/smoke-test target/debug

  # With the minimum version, a new lint in a later Rust cannot fail an unrelated change.
  all:
    name: All checks and system tests, minimum Rust
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # Debian 12, because Ubuntu's browsers are snaps. The tests mount file systems, create network namespaces and use [::1].
    container:
      image: rust:1-bookworm
      options: --privileged --init --shm-size 2g --sysctl net.ipv6.conf.all.disable_ipv6=0
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      # Debian 12's Node is too old.
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - name: Install the minimum Rust version
        run: |
          version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          rustup toolchain install "$version" --profile minimal --component clippy,rustfmt
          rustup default "$version"
      - uses: Swatinem/rust-cache@v2
        with:
          cache-on-failure: true
      # Firefox refuses to run as root in another user's home directory.
      - run: HOME=/root .ci/run
