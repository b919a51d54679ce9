name: CI
on:
  push: { branches: [main] }
  pull_request:
  workflow_call:
permissions: { contents: read }
concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}
jobs:
  stages:
    runs-on: ubuntu-24.04
    # The stages install Debian's packages, create network namespaces, and switch off address randomisation.
    container: { image: "rust:1-bookworm", options: --privileged --init }
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with: { fetch-depth: 0, persist-credentials: false }
      - uses: ./.github/actions/tools
      - run: .ci/run
  platforms:
    strategy:
      fail-fast: false
      matrix: { runner: [ubuntu-24.04-arm, macos-15] }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with: { persist-credentials: false }
      - run: rustup update stable && rustup default stable
      - run: cargo test --workspace --locked --no-fail-fast
