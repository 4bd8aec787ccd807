#!/usr/bin/env bash
# Prints the licenses and notices of the third-party code in the server: the crates, the C and C++ libraries that they
# bundle, and the npm packages in the web pages. `make deny` checks that the licenses of the crates are allowed.
# The script fails if it has no license text for a crate.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
root=$PWD
die() { printf 'licenses: error: %s\n' "$*" >&2; exit 2; }

echo "wukongim contains the Rust standard library (MIT OR Apache-2.0) and the software below. Where there is a choice,"
echo "as for RocksDB, it uses a permissive license. A crate without a license file uses the standard license text."

linked=$(cargo tree --locked -p wukong-runtime --edges normal,no-proc-macro --prefix none | cut -d' ' -f1,2)
cargo metadata --locked --format-version 1 --filter-platform "$(rustc --print host-tuple)" |
    jq -r --arg linked "$linked" '.packages[]
        | select(.source and ("\(.name) v\(.version)" | IN($linked | split("\n")[])))
        | "\(.manifest_path)\t\(.license)\t"
            + "\(.name) \(.version) (\(.license)) \(.repository // "") \(.authors | join(", "))"' |
    while IFS=$'\t' read -r manifest license title; do
        printf '\n==== %s\n' "$title"
        cd "${manifest%/*}"
        # The pruned directories are not compiled into the server.
        files=$(find . -regextype egrep -regex '.*/(tests|examples|programs|contrib)' -prune -o -type f \
            -iregex '.*/((un)?licen[cs]e|copying|copyright|notice)[^/]*' ! -name '*.rs' ! -empty -print)
        printf %s "$files" | LC_ALL=C sort | xargs -rd '\n' tail -v -n +1
        # A notice, or the license of a bundled library in a subdirectory, is not the crate's own license.
        if grep -qiE '^\./((un)?licen[cs]e|copying)' <<<"$files"; then continue; fi
        printf '\n==> standard license text <==\n'
        # Older crates write OR as a slash.
        case "${license//\// OR }" in
        Apache-2.0 | "Apache-2.0 OR MIT" | "MIT OR Apache-2.0" | "MIT OR Apache-2.0 OR BSD-3-Clause")
            awk 1 "$root/LICENSE" ;;
        MIT) cat "$root/scripts/licenses-mit.txt" ;;
        *) die "${PWD##*/} has no license file. Add the standard text for '$license' to scripts/licenses.sh." ;;
        esac
    done

for file in web/*/dist/licenses.txt.gz; do
    printf '\n==== %s\n' "${file%/dist/*}"
    gzip -dc "$file"
done
