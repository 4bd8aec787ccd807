# Builds and tests the packages for a tag such as v0.1.0, and publishes them as a release and in GitHub's registry.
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
          - { arch: amd64, runner: ubuntu-22.04 }
          - { arch: arm64, runner: ubuntu-22.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
      - name: Check that the tag matches the crate version
        if: github.ref_type == 'tag'
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: rustup toolchain install && rustup component add llvm-tools
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: make dist IMAGE="ghcr.io/${GITHUB_REPOSITORY,,}"
      - name: Run the end-to-end tests against the packaged binary
        run: |
          tar -xzf dist/*.tar.gz -C "$RUNNER_TEMP" --strip-components=1
          WUKONGIM_BIN="$RUNNER_TEMP/wukongim" make test ARGS="--workspace --test e2e"
      - uses: actions/upload-artifact@v4
        with:
          name: dist-${{ matrix.arch }}
          path: dist
          if-no-files-found: error

  # The build runners' versions of Bats and of Debian's keyring are too old for these tests.
  test:
    needs: build
    strategy:
      matrix:
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - uses: actions/download-artifact@v4
        with:
          name: dist-${{ matrix.arch }}
          path: dist
      - run: rustup toolchain install && scripts/setup.sh packages
      - run: tests/packages/run.sh dist

  publish:
    if: github.ref_type == 'tag'
    needs: [ci, test]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          path: artifacts
      - name: Collect the packages, and write their checksums
        run: |
          mkdir dist && cd dist
          cp ../artifacts/dist-amd64/wukongim* ../artifacts/dist-arm64/wukongim*arm64* .
          sha256sum wukongim* >SHA256SUMS
      - name: Take the release notes from the changelog
        run: |
          awk -v version="${GITHUB_REF_NAME#v}" '/^## / { found = $2 == version; next } found' CHANGELOG.md >notes.md
          test -s notes.md || { echo "CHANGELOG.md has no section for $GITHUB_REF_NAME"; exit 1; }
      - name: Push one image for both architectures, and the chart
        run: |
          image="ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}"
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          for arch in amd64 arm64; do
            docker load --input dist/*-"$arch".image.tar
            docker tag wukongim:latest "$image-$arch"
            docker push "$image-$arch"
          done
          docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          helm push dist/*.chart.tgz "oci://ghcr.io/${GITHUB_REPOSITORY_OWNER,,}/charts"
      - run: gh release create "$GITHUB_REF_NAME" dist/* --verify-tag --notes-file notes.md
