#!/usr/bin/env bash
# Reports the lines of core/ that the simulations of .ci/run never execute (docs/internals/simulation.md).
#
#     scripts/coverage.sh             build instrumented simulators, run them, and report
#     scripts/coverage.sh --report    only report, from the profiles in target/coverage/*.profraw
set -euo pipefail

# Cargo also runs this script in place of rustc, for the crates of the workspace.
if [[ ${1:-} = *rustc ]]; then
    case " $* " in
    *" build_script_build "*) exec "$@" ;;
    # Atomic counters are several times slower than plain ones, so each process must simulate on one thread.
    *" core/"*) exec "$@" -Cinstrument-coverage -Cpasses=lower-atomic ;;
    # These crates get no counters of their own, but must count in the generic functions that they take from core/.
    *" sim/src/"* | *" sim/tests/"* | *" runtime/"*) RUSTC_BOOTSTRAP=1 exec "$@" -Cinstrument-coverage \
        -Zcrate-attr='feature(coverage_attribute)' -Zcrate-attr='coverage(off)' ;;
    *) exec "$@" ;;
    esac
fi

cd "$(dirname "${BASH_SOURCE[0]}")/.."
die() { printf 'coverage: error: %s\n' "$*" >&2; exit 2; }
work=$(realpath -m "${CARGO_TARGET_DIR:-target}/coverage")

LLVM_COV=$(scripts/llvm-tool.sh llvm-cov)
LLVM_PROFDATA=$(scripts/llvm-tool.sh llvm-profdata)
cargo_llvm_cov=$(scripts/conda.sh cargo-llvm-cov=0.8.5 cargo-llvm-cov)
export LLVM_COV LLVM_PROFDATA

# Runs the simulation phases of .ci/run concurrently. Each has its own target directory.
simulate() {
    local phase job jobs=() is_failed=false
    mkdir -p "$work"
    rm -f "$work"/*.profraw
    while read -ra phase; do
        echo "coverage: running make ${phase[*]}; the output is in $work/${phase[0]}.log"
        CARGO_TARGET_DIR=$work CARGO_BUILD_BUILD_DIR=$work RUSTC_WORKSPACE_WRAPPER=$PWD/scripts/coverage.sh \
            LLVM_PROFILE_FILE=$work/%p-%m.profraw RUST_TEST_THREADS=1 \
            make --no-print-directory "${phase[@]}" JOBS=1 </dev/null &>"$work/${phase[0]}.log" &
        jobs+=($!)
    done < <(sed -n 's/^ *phase \(sim.*\)/\1/p' .ci/run)
    [ ${#jobs[@]} -gt 0 ] || die ".ci/run has no simulation phase."
    for job in "${jobs[@]}"; do
        wait "$job" || is_failed=true
    done
    ! $is_failed || die "a simulation has failed: see its output."
}

case "$*" in
"") simulate ;;
--report) ;;
*) die "usage: scripts/coverage.sh [--report]" ;;
esac

# The madsim build has other symbols, so each build gets its own report. A line is executed if any report says so.
reports=()
for build in "$work" "$work/madsim"; do
    [ -d "$build/debug" ] || continue
    [ "$build" = "$work" ] || { rm -f "$build"/*.profraw && ln "$work"/*.profraw "$build"; }
    CARGO_LLVM_COV_TARGET_DIR=$build CARGO_LLVM_COV_BUILD_DIR=$build \
        "$cargo_llvm_cov" llvm-cov report --lcov --output-path "$build/lcov.info"
    reports+=("$build/lcov.info")
done
awk -v root="$PWD/" -v listing="$work/unexecuted.txt" -f scripts/coverage.awk sim/coverage-limits.txt "${reports[@]}"
