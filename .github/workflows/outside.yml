# Builds the manual's Rust programs in new crates. A new version of a dependency can break them without any commit here.
name: Outside

on:
  schedule:
    - cron: "17 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  outside:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
        with:
          # Cargo can't fetch from a shallow clone.
          fetch-depth: 0
          persist-credentials: false

      - name: Install the toolchain of rust-toolchain.toml
        run: rustup toolchain install

      - run: cargo x outside
