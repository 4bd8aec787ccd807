# Builds archives and container images for a tag such as v0.1.0, and attaches them to a draft release.
# A manual run builds the same files as workflow artifacts and creates no release. CONTRIBUTING.md has the procedure.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  ci:
    uses: ./.github/workflows/ci.yml

  build:
    strategy:
      matrix:
        # A binary needs at least the glibc version that it was built with, so use the oldest available runners.
        include:
          - { arch: x86_64, runner: ubuntu-22.04 }
          - { arch: aarch64, runner: ubuntu-22.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    env:
      ARCH: ${{ matrix.arch }}
    steps:
      - uses: actions/checkout@v4
      - name: Check that the tag matches the crate version
        if: github.ref_type == 'tag'
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: rustup toolchain install && rustup component add llvm-tools
      - run: make dist
      - name: Run the end-to-end tests against the packaged binary
        run: |
          tar -xzf dist/*.tar.gz -C "$RUNNER_TEMP" --strip-components=1
          WUKONGIM_BIN="$RUNNER_TEMP/wukongim" make test ARGS="--workspace --test e2e"
      # buildah needs root to run the server inside the new image.
      - name: Build the container image
        run: |
          scripts/setup.sh image
          sudo scripts/dist.sh image target/dist/wukongim
          for file in dist/*-image-*.tar; do sudo mv "$file" "${file/-image-/-image-$ARCH-}"; done
      - uses: actions/upload-artifact@v4
        with:
          name: dist-${{ matrix.arch }}
          path: dist/*.tar*
          if-no-files-found: error

  publish:
    if: github.ref_type == 'tag'
    needs: [ci, build]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          path: dist
          merge-multiple: true
      - name: Write the checksums
        working-directory: dist
        run: sha256sum -- *.tar *.tar.gz >SHA256SUMS
      - name: Take the release notes from the changelog
        run: |
          awk -v version="${GITHUB_REF_NAME#v}" '/^## / { found = $2 == version; next } found' CHANGELOG.md >notes.md
          test -s notes.md || { echo "CHANGELOG.md has no section for $GITHUB_REF_NAME"; exit 1; }
      - run: gh release create "$GITHUB_REF_NAME" dist/* --draft --verify-tag --notes-file notes.md
        env:
          GH_TOKEN: ${{ github.token }}
