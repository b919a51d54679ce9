name: Nightly
on:
  schedule: [{ cron: "17 2 * * *" }]
  workflow_dispatch:
permissions: { contents: read }
jobs:
  simulation:
    runs-on: ubuntu-24.04
    container: { image: "rust:1-bookworm", options: --privileged --init }
    timeout-minutes: 170
    steps:
      - uses: actions/checkout@v4
        with: { persist-credentials: false }
      - uses: ./.github/actions/tools
      - run: scripts/ci/extended simulation
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
        with: { persist-credentials: false }
      - run: rustup update stable && cargo install --locked cargo-deny && cargo deny check advisories
  stable-rust:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with: { persist-credentials: false }
      - run: rustup update stable && SLOW_TESTS=1 cargo +stable test --workspace
