# Runs .ci/run. For a tag, it then builds and tries the files and the image, and attaches the files to a GitHub release.
name: CI

on:
  pull_request:
  push:
    branches: [main]
    tags: ["v*"]

permissions:
  contents: read

env:
  RUSTUP_TOOLCHAIN: "1.100.1"

jobs:
  test:
    runs-on: ubuntu-26.04
    timeout-minutes: 100
    steps:
      - uses: actions/checkout@v7
        with:
          # Some checks compare with the last release.
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - uses: actions/setup-java@v6
        with:
          distribution: temurin
          java-version: "25"
      - uses: actions/setup-node@v7
        with:
          node-version: "26"
      - uses: actions/setup-go@v7
        with:
          go-version: "1.27"
          cache: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      # Ubuntu's sudo-rs ignores `--preserve-env`.
      - name: Run the checks as root
        run: sudo env "PATH=$PATH" "HOME=$HOME" "JAVA_HOME=$JAVA_HOME" "RUSTUP_TOOLCHAIN=$RUSTUP_TOOLCHAIN" bash .ci/run

  macos:
    runs-on: macos-26
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: cargo build --locked
      - name: Run the README's examples
        run: |
          export PATH="$PWD/target/debug:$PATH"
          slotkeeper dev --allow-commands &
          api=127.0.0.1:7400/v1/jobs/demo
          json='content-type: application/json'
          curl -fs --retry 30 --retry-delay 1 --retry-all-errors -X PUT "$api" -H "$json" -d '{}'
          curl -fs --retry 30 --retry-delay 1 --retry-all-errors "$api/allocations" -H "$json" -d '{"slots": 1}'
          slotkeeper submit squares --array 1-8 -- true
          slotkeeper dev kill leader
          slotkeeper -o json allocations list --job demo | grep fencing_token
          slotkeeper dev restart
          slotkeeper wait job squares
          kill -INT %1

  files:
    if: github.ref_type == 'tag'
    needs: test
    runs-on: ubuntu-26.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: deploy/release "$GITHUB_REF_NAME"
      - name: Install the files and run a batch with each
        run: sudo env "PATH=$PATH" "HOME=$HOME" "JAVA_HOME=$JAVA_HOME" "RUSTUP_TOOLCHAIN=$RUSTUP_TOOLCHAIN" tests/run release/install 'not compiles'
      - uses: actions/upload-artifact@v7
        with:
          name: slotkeeper-${{ github.ref_name }}
          path: target/dist
          if-no-files-found: error

  image:
    if: github.ref_type == 'tag'
    needs: test
    runs-on: ubuntu-26.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: docker build --tag slotkeeper:local .
      - name: Start a cluster from the image
        run: docker compose up --no-build --wait --wait-timeout 180

  # A job of its own, so that no code of the build runs with the right to write.
  publish:
    if: github.ref_type == 'tag'
    needs: [files, image]
    runs-on: ubuntu-26.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: slotkeeper-${{ github.ref_name }}
      - run: sha256sum --check --strict SHA256SUMS
      # gh publishes the release only after it has attached all files, as an immutable release requires.
      - name: Attach the archives, the Debian package, the wheel and the checksums to a release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
          IS_PRERELEASE: ${{ contains(github.ref_name, '-') }}
          DOCUMENTS: ${{ github.server_url }}/${{ github.repository }}/blob/${{ github.ref_name }}
        run: |
          gh release create "$GITHUB_REF_NAME" --verify-tag --prerelease="$IS_PRERELEASE" --title "Slotkeeper ${GITHUB_REF_NAME#v}" \
            --notes "See the [changelog]($DOCUMENTS/CHANGELOG.md) and [how to install these files]($DOCUMENTS/docs/start/installing.md)." \
            slotkeeper-*-linux.tar.gz slotkeeper-*-source.tar.gz slotkeeper_*.deb slotkeeper-*.whl SHA256SUMS
