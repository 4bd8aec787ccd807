#!/usr/bin/env bash
# Prints the licenses and notices of the third-party code in the server: the crates, the C and C++ libraries that they
# bundle, and the npm packages in the web pages. `make deny` checks that the licenses of the crates are allowed.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

echo "wukongim contains the Rust standard library (MIT OR Apache-2.0) and the software below. Where there is a choice,"
echo "as for RocksDB, it uses a permissive license. A crate without a license file uses the standard license text."

linked=$(cargo tree --locked -p wukong-runtime --edges normal,no-proc-macro --prefix none | cut -d' ' -f1,2)
cargo metadata --locked --format-version 1 --filter-platform "$(rustc --print host-tuple)" |
    jq -r --arg linked "$linked" '.packages[]
        | select(.source and ("\(.name) v\(.version)" | IN($linked | split("\n")[])))
        | "\(.manifest_path)\t\(.name) \(.version) (\(.license)) \(.repository // "") \(.authors | join(", "))"' |
    while IFS=$'\t' read -r manifest title; do
        printf '\n==== %s\n' "$title"
        cd "${manifest%/*}"
        # The pruned directories are not compiled into the server.
        find . -regextype egrep -regex '.*/(tests|examples|programs|contrib)' -prune -o -type f \
            -iregex '.*/((un)?licen[cs]e|copying|copyright|notice)[^/]*' ! -name '*.rs' -print0 |
            LC_ALL=C sort -z | xargs -0r tail -v -n +1
    done

for file in web/*/dist/licenses.txt.gz; do
    printf '\n==== %s\n' "${file%/dist/*}"
    gzip -dc "$file"
done
