#!/usr/bin/env bash
# Runs the tests that are too slow for CI, need more software, or use new seeds (docs/internals/testing.md).
#
#     scripts/nightly.sh            all parts; continues after a failure and prints a summary
#     scripts/nightly.sh PART...    only these parts
#     scripts/nightly.sh --list     print the names of the parts
#
# Each part takes at most 30 minutes on two cores. FIRST_SEED repeats the seeds of an earlier run.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

all_parts=(slow external cluster packages seeds madsim determinism coverage mutants fuzz chaos soak macos arm64
    dependencies book)
first_seed=${FIRST_SEED:-$(date +%s)}

run() { make --no-print-directory "$@" </dev/null; }

part_slow() { run test-slow; }
part_external() { run test-external; }
part_cluster() { run test-cluster; }
part_packages() { run test-packages; }
part_seeds() {
    run sim-timed FIRST_SEED="$first_seed" SECONDS=1080 &&
        run sim-variants FIRST_SEED="$first_seed" SEEDS=40 &&
        run test-properties FIRST_SEED="$first_seed"
}
part_madsim() { run sim-runtime FIRST_SEED="$first_seed" SEEDS=20 DEPLOYMENTS=1000; }
part_determinism() { run determinism exhaustive; }
part_coverage() { run coverage; }
part_mutants() { run mutants; }
part_fuzz() { run fuzz SECONDS=120; }
part_chaos() { run chaos SEED="$first_seed" SECONDS=60; }
part_soak() { run soak SECONDS=120; }
part_macos() { run check-macos; }
part_arm64() { run test-arm64; }
part_dependencies() { run no-std-check ARGS=--self-test && run deny; }
part_book() { run doc book; }

if [ "$*" = --list ]; then
    printf '%s\n' "${all_parts[@]}"
    exit 0
fi
[ $# -gt 0 ] || set -- "${all_parts[@]}"
for part in "$@"; do
    declare -F "part_$part" >/dev/null && continue
    echo "nightly: error: unknown part '$part' (known: ${all_parts[*]})" >&2
    exit 2
done

summary=()
failed=()
for part in "$@"; do
    printf '\n== nightly: %s (first seed %s)\n' "$part" "$first_seed"
    started=$SECONDS
    result=passed
    "part_$part" || { result=FAILED && failed+=("$part"); }
    summary+=("$(printf '%-14s %-7s %5d s' "$part" "$result" $((SECONDS - started)))")
done

printf '\n== nightly\n'
printf '   %s\n' "${summary[@]}"
if [ ${#failed[@]} -gt 0 ]; then
    echo "   to repeat: make nightly PART=\"${failed[*]}\" FIRST_SEED=$first_seed"
    exit 1
fi
