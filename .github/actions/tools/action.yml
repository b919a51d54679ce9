name: Tools
description: Installs the oldest supported Rust, and the package managers with which the scripts install the rest.
runs:
  using: composite
  steps:
    - shell: bash
      run: |
        version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
        rustup toolchain install "$version" --profile minimal --component clippy,rustfmt,llvm-tools
        rustup default "$version"
        git config --global --add safe.directory "$PWD"
        apt-get update -qq && apt-get install -y -qq python3-venv python3-dev
    - uses: actions/setup-node@v4
      with: { node-version: 26 }
    - uses: mamba-org/setup-micromamba@v2
      with: { init-shell: none }
