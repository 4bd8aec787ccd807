# Runs .ci/run, which does the same on a developer's machine.
name: ci

on:
  push:
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-node@v4
        with:
          node-version: 22
      # Installs RocksDB, cargo-nextest and cargo-deny from conda-forge (scripts/conda.sh).
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      # The cache holds the RocksDB library and the target directory. Each run starts from the most recent one.
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cache/wukongim
            ~/.cargo/registry
          key: ci-${{ hashFiles('Cargo.lock', 'rust-toolchain.toml') }}-${{ github.sha }}
          restore-keys: ci-${{ hashFiles('Cargo.lock', 'rust-toolchain.toml') }}-
      - run: bash .ci/run
