#!/usr/bin/env bash
# Lets the clones that share one target folder share what was compiled in it (.ci/run).
#
#     scripts/file-times.sh restore COPY     before building
#     scripts/file-times.sh save COPY        afterwards
#
# Cargo judges our files by their times. Those of a fresh clone are all new, so everything would be compiled again; those of an old clone
# may be older than what another one built, whose code would then be run. COPY is a folder with the files as the last build saw them:
# an equal file gets its time back, and any other is made new.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
usage="usage: scripts/file-times.sh restore|save COPY"
copy=${2:?$usage}

case "$1" in
restore)
    while IFS= read -r -d '' file; do
        if cmp -s "$file" "$copy/$file"; then touch -r "$copy/$file" "$file"; else touch -c "$file"; fi
    done < <(git ls-files -z)
    # These are compiled with the place of their clone in them, which cargo does not notice.
    git grep -lzF 'env!("CARGO_MANIFEST_DIR")' -- '*.rs' | xargs -0r touch || true
    # After a run that is killed nobody knows what was built.
    rm -rf "$copy"
    ;;
save)
    rm -rf "$copy" && mkdir -p "$copy"
    git ls-files -z | tar --null --ignore-failed-read --format=posix -T - -c | tar -x -C "$copy"
    ;;
*) echo "$usage" >&2 && exit 2 ;;
esac
