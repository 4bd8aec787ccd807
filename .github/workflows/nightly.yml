# Runs each part of `make nightly` as its own job (docs/internals/testing.md).
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-24.04
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v4
      - id: list
        run: echo "parts=$(scripts/nightly.sh --list | jq -Rnc '[inputs]')" >>"$GITHUB_OUTPUT"

  part:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.list.outputs.parts) }}
    runs-on: ubuntu-24.04
    # 30 minutes for the part, and the rest for building it without a cache.
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-node@v4
        with:
          node-version: 22
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cache/wukongim/rocksdb-*
            ~/.cargo/registry
          key: nightly-${{ matrix.part }}-${{ hashFiles('Cargo.lock', 'scripts/rocksdb.sh') }}
          restore-keys: nightly-${{ matrix.part }}-
      # These parts have tests that mount a file system, so cargo runs their test binaries as root.
      - if: matrix.part == 'slow' || matrix.part == 'external'
        run: echo "CARGO_TARGET_X86_64_UNKNOWN_LINUX_GNU_RUNNER=sudo -E env PATH=$PATH" >>"$GITHUB_ENV"
      # Several parts install programs from conda-forge.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: make nightly PART=${{ matrix.part }}
        env:
          REQUIRE_ADVISORIES: "1"

  # The parts `macos` and `arm64` only cross-compile. These jobs build and run the server on the real platforms.
  native:
    strategy:
      fail-fast: false
      matrix:
        runner: [macos-15, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install
      - run: make server
      - run: cargo test --locked -p wukong-util platform
      - run: scripts/platforms.sh smoke ./wukongim
