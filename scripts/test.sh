#!/usr/bin/env bash
# Runs tests and ends with one line of totals (`make test`).
#
#     scripts/test.sh                 all tests that are not ignored
#     scripts/test.sh ARGUMENT...     `cargo test` with these arguments
#     scripts/test.sh --slowest N     print the N slowest tests of the previous run
#
# A full run uses cargo-nextest if it is available (see conda.sh), because it records the time of each test and runs
# tests of different binaries concurrently. Otherwise, `cargo test` runs the same tests.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

log="${CARGO_TARGET_DIR:-target}/test.log"
say() { printf 'test: %s\n' "$*"; }

if [ "${1:-}" = --slowest ]; then
    sed -nE 's/^ +(PASS|LEAK|FAIL|TIMEOUT) \[ *([0-9.]+)s\] \([^)]*\)/\2/p' "$log" | sort -u | sort -rn |
        awk -v count="${2:-20}" 'NR <= count { printf "%8.1f s  %s %s\n", $1, $2, $3 }
            END { if (!NR) print "no times were recorded, because cargo-nextest did not run" }'
    exit
fi

status=0
record() { CARGO_TERM_COLOR=never "$@" 2>&1 | tee -a "$log" || status=$?; }

# Prints the sum of the summary lines of nextest and of each test binary. nextest indents the output of a failed test.
totals() {
    awk '/^test result: |^ +Summary \[/ {
            for (i = 2; i <= NF; i++) {
                if ($i ~ /^passed/) passed += $(i - 1)
                if ($i ~ /^(failed|timed|exec)/) failed += $(i - 1)
                if ($i ~ /^(ignored|skipped)/) skipped += $(i - 1)
            }
        }
        END { printf "%d passed, %d failed, %d skipped", passed, failed, skipped }' "$log"
}

find_nextest() {
    scripts/conda.sh --available || { type -P cargo-nextest; return; }
    WUKONG_DOWNLOAD_SECONDS=${WUKONG_DOWNLOAD_SECONDS:-60} scripts/conda.sh cargo-nextest=0.9.132 cargo-nextest
}

run_all() {
    local nextest selection=(${CI:+--locked} --workspace)
    say "step 1 of 2: compiling the tests; the first time takes about 10 min on two CPUs of 2 GHz"
    cargo test "${selection[@]}" --no-run || { status=$? && return; }
    say "step 2 of 2: running the tests, about 15 min on two CPUs of 2 GHz"
    if nextest=$(find_nextest) && "$nextest" nextest show-config version >/dev/null 2>&1; then
        record "$nextest" nextest run "${selection[@]}" --test-threads "${RUST_TEST_THREADS:-num-cpus}"
        record cargo test "${selection[@]}" --no-fail-fast --doc
    else
        say "cargo-nextest is missing or too old, so the time of each test is not recorded"
        record cargo test "${selection[@]}" --no-fail-fast
    fi
}

mkdir -p "$(dirname "$log")"
: >"$log"
if [ $# -eq 0 ]; then run_all; else record cargo test ${CI:+--locked} "$@"; fi
result=ok
[ "$status" -eq 0 ] || result=FAILED
say "$result: $(totals), $((SECONDS / 60)) min $((SECONDS % 60)) s"
exit "$status"
