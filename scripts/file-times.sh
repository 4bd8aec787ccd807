#!/usr/bin/env bash
# Sets file modification times so that clones that share a target directory can reuse its artifacts (.ci/run).
#
#     scripts/file-times.sh restore COPY     before building
#     scripts/file-times.sh save COPY        afterwards
#
# Cargo detects changes by modification time. In a fresh clone every file is new, so cargo would recompile everything.
# In an old clone a file can be older than another clone's artifact, so cargo would run the other clone's code.
# COPY is a directory with the sources of the previous build. `restore` gives each unchanged file its time from COPY,
# and every other file the current time.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
usage="usage: scripts/file-times.sh restore|save COPY"
copy=${2:?$usage}

case "$1" in
restore)
    while IFS= read -r -d '' file; do
        if cmp -s "$file" "$copy/$file"; then touch -r "$copy/$file" "$file"; else touch -c "$file"; fi
    done < <(git ls-files -z)
    # These files embed the path of their clone, and cargo does not notice when that path changes. Recompile them.
    git grep -lzF 'env!("CARGO_MANIFEST_DIR")' -- '*.rs' | xargs -0r touch || true
    # This file embeds the commit, and cargo watches only the repository of the previous build.
    touch -c runtime/src/main.rs
    # If this run is killed before `save`, COPY no longer matches the artifacts. Without COPY the next run recompiles.
    rm -rf "$copy"
    ;;
save)
    rm -rf "$copy" && mkdir -p "$copy"
    git ls-files -z | tar --null --ignore-failed-read --format=posix -T - -c | tar -x -C "$copy"
    ;;
*) echo "$usage" >&2 && exit 2 ;;
esac
