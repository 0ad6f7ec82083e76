# Builds a release for a tag, and keeps its files as artifacts. It publishes nothing: tests/x/RELEASING.md.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    name: ${{ matrix.architecture }}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        # The static binary needs glibc 2.36 or newer to build, which Ubuntu 22.04 lacks.
        include:
          - architecture: x86_64
            runner: ubuntu-24.04
          - architecture: aarch64
            runner: ubuntu-24.04-arm
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false

      - name: Install the toolchain of rust-toolchain.toml
        run: rustup toolchain install

      - name: Compare the tag with the version of the workspace
        run: |
          id=$(cargo pkgid --locked --package spine-node)
          version=${id##*@}
          if [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "::error::The tag is $GITHUB_REF_NAME, but Cargo.toml has $version. Change one of them."
            exit 1
          fi

      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"

      - uses: azure/setup-helm@v5
        with:
          version: v4.2.0

      - run: cargo x release

      - uses: actions/upload-artifact@v7
        with:
          name: spine-${{ matrix.architecture }}
          path: target/dist/
          if-no-files-found: error
