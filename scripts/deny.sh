#!/usr/bin/env bash
# Checks the licenses, bans, sources and advisories of third-party crates.
#
# The rules are in deny.toml. cargo-deny comes from conda-forge or from the PATH (see conda.sh), and advisories also
# need their database, or an earlier copy of it. If either is missing, the script reports what it skipped. It fails
# instead if REQUIRE_ADVISORIES is set, as in the nightly workflow, and then also rejects an earlier copy.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/.."

say() { printf 'deny: %s\n' "$*"; }

if ! deny=$(scripts/conda.sh cargo-deny=0.19.0 cargo-deny); then
    say "SKIPPED: cargo-deny is not available, so licenses, bans, sources and advisories are NOT checked"
    [ -z "${REQUIRE_ADVISORIES:-}" ]
    exit
fi

"$deny" check licenses bans sources
if ! log=$(timeout 60 "$deny" fetch db 2>&1); then
    say "the advisory database could not be fetched"
    printf '%s\n' "$log" | tail -n 3
    [ -z "${REQUIRE_ADVISORIES:-}" ] || exit 1
fi
# cargo-deny keeps its clone of the database here.
for copy in "${CARGO_HOME:-$HOME/.cargo}"/advisory-dbs/advisory-db-*/.git; do
    date=$(git --git-dir "$copy" log -1 --format=%cs 2>/dev/null) || continue
    say "checking advisories against the database of $date"
    exec "$deny" check advisories --disable-fetch
done
say "advisories are NOT checked: there is no copy of their database"
[ -z "${REQUIRE_ADVISORIES:-}" ]
