#!/usr/bin/env bash
# Makes DIR a copy of the git work tree in the current directory, with its uncommitted changes (.ci/run).
#
#     scripts/copy-sources.sh DIR
#
# Cargo detects changes by modification time, which means nothing across clones: it would recompile all of a new clone,
# and run another clone's binaries in an old one. In DIR, a file gets the current time exactly when its content changes.
# Files that git ignores, such as DIR/target, are neither copied nor removed.
set -euo pipefail

die() { printf 'copy-sources: error: %s\n' "$*" >&2; exit 2; }

copy=$(realpath -m "${1:?usage: scripts/copy-sources.sh DIR}")
# In a git hook, these variables would make the commands below change the original repository.
# shellcheck disable=SC2046
unset $(git rev-parse --local-env-vars)
[ -e .git ] || die "$PWD is not a git work tree; clone the repository"
if [[ $copy/ == "$(pwd -P)/"* ]] && ! git check-ignore --quiet "$copy"; then
    die "$copy is inside the work tree; set WUKONG_CACHE to another directory"
fi

git -c init.defaultBranch=main init --quiet "$copy"
exclude=$(git rev-parse --git-path info/exclude)
[ -f "$exclude" ] || exclude=/dev/null
install -D -m 644 "$exclude" "$copy/.git/info/exclude"
in_copy() { git -C "$copy" -c gc.autoDetach=false "$@"; }
from_original() { GIT_INDEX_FILE="$copy/.git/original-index" git --git-dir "$copy/.git" --work-tree . "$@"; }
# The caller serializes runs, so a lock file is left from a killed process.
find "$copy/.git" -name '*.lock' -delete

# The server embeds the hash of the commit.
in_copy fetch --quiet --depth 1 "$PWD" HEAD
[ "$(in_copy rev-parse --quiet --verify HEAD)" = "$(git rev-parse HEAD)" ] || in_copy update-ref HEAD FETCH_HEAD

# A new index has no file times, so git compares the content of every file.
from_original read-tree HEAD
from_original add --all
tree=$(from_original write-tree)
in_copy read-tree "$tree"
in_copy update-index -q --refresh >/dev/null || true
in_copy checkout-index --all --force
in_copy clean --quiet --force -d

# If the clock was set back, or the cache is from a host whose clock is ahead, artifacts look newer than any change.
if [ -n "$(find "$copy/target" -path '*/.fingerprint/*' -newermt now -print -quit 2>/dev/null)" ]; then
    echo "copy-sources: $copy/target has modification times in the future; removing it"
    rm -rf "$copy/target"
    (cd "$copy" && git ls-files -z | xargs -0 touch -c)
fi
