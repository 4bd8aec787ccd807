#!/usr/bin/env bash
# Checks the licenses, bans, sources and advisories of third-party crates.
#
# The rules are in deny.toml. cargo-deny comes from conda-forge or from the PATH (see conda.sh), and advisories also
# need access to their database. If either is missing, the script reports what it skipped. It fails instead if
# REQUIRE_ADVISORIES is set, as in the nightly workflow.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/.."

say() { printf 'deny: %s\n' "$*"; }

if ! deny=$(scripts/conda.sh cargo-deny=0.19.0 cargo-deny); then
    say "SKIPPED: cargo-deny is not available, so licenses, bans, sources and advisories are NOT checked"
    [ -z "${REQUIRE_ADVISORIES:-}" ]
    exit
fi

"$deny" check licenses bans sources
if log=$(timeout 60 "$deny" fetch db 2>&1); then
    "$deny" check advisories
else
    say "advisories are NOT checked: their database could not be fetched"
    printf '%s\n' "$log" | tail -n 3
    [ -z "${REQUIRE_ADVISORIES:-}" ] || exit 1
fi
