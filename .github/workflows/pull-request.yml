# The README's test command and the lints. The rest of `.ci/run` needs root, namespaces and loop devices.
name: Pull request

on: pull_request

permissions:
  contents: read

concurrency:
  group: pull-request-${{ github.ref }}
  cancel-in-progress: true

env:
  # Each job builds once, and the state for later builds would fill the runner's disk.
  CARGO_INCREMENTAL: 0

jobs:
  tests:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false

      - name: Install the toolchain of rust-toolchain.toml
        run: rustup toolchain install

      - run: cargo test --workspace

  lints:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false

      - name: Install the toolchain of rust-toolchain.toml
        run: rustup toolchain install

      - uses: actions/setup-go@v6
        with:
          go-version: stable
          cache: false

      - name: Install micromamba, which installs the linters
        uses: mamba-org/setup-micromamba@v2

      - run: cargo x lint
