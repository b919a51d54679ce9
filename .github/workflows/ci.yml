name: CI
on:
  push: { branches: [main] }
  pull_request:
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
