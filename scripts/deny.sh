#!/usr/bin/env bash
# Checks the licenses, bans, sources and advisories of third-party crates.
#
# With cargo-deny installed (cargo install cargo-deny --locked), the rules are in deny.toml. Without it, tests/tidy
# checks licenses, bans and sources. Advisories need cargo-deny and access to their database. If either is missing, the
# script reports them as not checked; it fails instead if REQUIRE_ADVISORIES is set, as in the nightly workflow.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/.."

say() { printf 'deny: %s\n' "$*"; }

if ! command -v cargo-deny >/dev/null 2>&1; then
    say "cargo-deny is not installed: licenses, bans and sources are checked by tests/tidy; advisories are NOT checked"
    [ -z "${REQUIRE_ADVISORIES:-}" ] || exit 1
    exec cargo test -q --workspace --test tidy -- third_party
fi

cargo deny --all-features check licenses bans sources
if log=$(cargo deny fetch db 2>&1); then
    cargo deny --all-features check advisories
else
    say "advisories are NOT checked: their database could not be fetched"
    printf '%s\n' "$log" | tail -n 3
    [ -z "${REQUIRE_ADVISORIES:-}" ] || exit 1
fi
