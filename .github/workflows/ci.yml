name: CI

on:
  push:
    branches: [main]
  pull_request:
  # Adds the slow checks, and finds out if a new compiler breaks the build, or a dependency has a new advisory.
  schedule:
    - cron: "17 4 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

env:
  CARGO_TERM_COLOR: always

jobs:
  checks:
    name: ${{ matrix.name }} (Linux)
    runs-on: ubuntu-latest
    timeout-minutes: 30
    strategy:
      fail-fast: false
      matrix:
        include:
          - { name: Library, command: .ci/run library }
          - { name: Replication, command: replication/.ci/run }
    # As root, so that the scripts can install what they need. Some tests mount small disks in namespaces of their own.
    container:
      image: rust:1-bookworm
      options: --privileged
    steps:
      - uses: actions/checkout@v7
      # The checkout belongs to the runner's user, so git would refuse to read it as root.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add rustfmt clippy
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ matrix.name }}
      # Otherwise the script would compile it.
      - uses: taiki-e/install-action@v2
        with:
          tool: mdbook@0.5
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - run: ${{ matrix.command }}

  nightly:
    name: Nightly of ${{ matrix.workspace }} (Linux)
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-latest
    timeout-minutes: 240
    strategy:
      fail-fast: false
      matrix:
        workspace: [., replication]
    container:
      image: rust:1-bookworm
      options: --privileged
    steps:
      - uses: actions/checkout@v7
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy
      - run: ${{ matrix.workspace }}/.ci/nightly

  book:
    name: Publish the books
    needs: checks
    if: github.event_name == 'push'
    runs-on: ubuntu-latest
    timeout-minutes: 10
    permissions:
      contents: read
      id-token: write
      pages: write
    environment: github-pages
    steps:
      - uses: actions/checkout@v7
      - uses: taiki-e/install-action@v2
        with:
          tool: mdbook@0.5
      - run: |
          mdbook build docs
          mdbook build replication/docs
          cp -r examples target/book/
          echo '<!doctype html><meta http-equiv="refresh" content="0; url=docs/">' >target/book/index.html
        env:
          MDBOOK_OUTPUT__HTML__GIT_REPOSITORY_URL: ${{ github.server_url }}/${{ github.repository }}
      - uses: actions/upload-pages-artifact@v5
        with:
          path: target/book
      - uses: actions/deploy-pages@v5

  oldest:
    name: Oldest Rust (Linux)
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
      # The `rust-version` of Cargo.toml.
      - run: rustup toolchain install 1.100 --profile minimal
      - uses: Swatinem/rust-cache@v2
      - run: cargo +1.100 check --locked --workspace --lib --bins --all-features
      - run: cargo +1.100 check --locked --workspace --lib --bins --all-features
        working-directory: replication
      # With `CXX=false`, any attempt to compile libzmq fails.
      - run: CXX=false cargo +1.100 check --locked --workspace --lib --bins --no-default-features --features prometheus,testing,tls
      - run: CXX=false cargo +1.100 check --locked --workspace --exclude value-tests --lib --bins --no-default-features --features prometheus,testing,tls
        working-directory: replication

  cross:
    name: Build (${{ matrix.target }})
    runs-on: ubuntu-latest
    timeout-minutes: 30
    strategy:
      fail-fast: false
      matrix:
        target: [x86_64-unknown-linux-musl, aarch64-unknown-linux-gnu]
    steps:
      - uses: actions/checkout@v7
      - run: rustup target add ${{ matrix.target }}
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ matrix.target }}
      - uses: actions/setup-python@v7
        with:
          python-version: "3.x"
      # The way that docs/building.md describes. The package includes Zig.
      - run: pip install cargo-zigbuild
      - run: cargo zigbuild --locked --workspace --exclude harness --all-features --target ${{ matrix.target }}
      - run: cargo zigbuild --locked --workspace --exclude service-harness --exclude value-tests --all-features --target ${{ matrix.target }}
        working-directory: replication

  package:
    name: Package (Linux)
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
      - uses: Swatinem/rust-cache@v2
      # Builds the library from its archive. No other package is published.
      - run: cargo package --locked --package raft-cluster --all-features

  dependencies:
    name: Advisories and licences
    runs-on: ubuntu-latest
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v7
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          arguments: --locked --workspace
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          manifest-path: replication/Cargo.toml
          arguments: --locked --workspace

  macos:
    name: Test (macOS)
    runs-on: macos-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
      - uses: Swatinem/rust-cache@v2
      - run: cargo test --locked --workspace
      - run: cargo test --locked --workspace
        working-directory: replication

  windows:
    name: Test the client (Windows)
    runs-on: windows-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
      - uses: Swatinem/rust-cache@v2
      - run: cargo test --locked --package raft-service-client
        working-directory: replication
      - name: The servers refuse to build, and say why
        shell: bash
        run: |
          if cargo check --locked --lib 2>errors; then exit 1; fi
          grep "does not build on Windows" errors
