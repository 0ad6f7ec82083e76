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
      - uses: actions/checkout@v7
        with:
          persist-credentials: false

      - name: Install the toolchain of rust-toolchain.toml
        run: rustup toolchain install

      - run: cargo test --workspace

  lints:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false

      - name: Install the toolchain of rust-toolchain.toml
        run: rustup toolchain install

      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"

      - uses: actions/setup-go@v7
        with:
          go-version: "1.27"
          cache: false

      - name: Install micromamba, which installs the linters
        uses: mamba-org/setup-micromamba@v3

      - run: cargo x lint
