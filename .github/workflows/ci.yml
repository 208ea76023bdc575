# Runs .ci/run. For a tag, it then builds and installs the files of a release, and keeps them as an artifact.
name: CI

on:
  pull_request:
  push:
    branches: [main]
    tags: ["v*"]

permissions:
  contents: read

env:
  RUSTUP_TOOLCHAIN: "1.95.0"

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 100
    steps:
      - uses: actions/checkout@v5
        with:
          # Some checks compare with the last release.
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - name: Run the checks as root
        run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" bash .ci/run

  release:
    if: github.ref_type == 'tag'
    needs: test
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: deploy/release "$GITHUB_REF_NAME"
      - name: Install the files and run a batch with each
        run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" tests/install/run binary debian wheel
      - uses: actions/upload-artifact@v6
        with:
          name: slotkeeper-${{ github.ref_name }}
          path: target/dist
          if-no-files-found: error
