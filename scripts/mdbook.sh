#!/usr/bin/env bash
# Prints the path of mdBook. If it is not on the PATH, builds a pinned version into the cache once (a few minutes).
set -euo pipefail

command -v mdbook && exit 0
version=0.5.2
root="${WUKONG_CACHE:-${HOME:?set HOME or WUKONG_CACHE}/.cache/wukongim}/mdbook-$version"
if [ ! -x "$root/bin/mdbook" ]; then
    # An unoptimized build without the preview server compiles fastest, and renders the book in seconds.
    env -u CARGO_TARGET_DIR cargo install mdbook --version "$version" --locked --debug \
        --no-default-features --features search --root "$root" >&2
fi
echo "$root/bin/mdbook"
