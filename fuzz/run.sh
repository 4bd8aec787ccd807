#!/bin/sh
# Runs each fuzz target for an equal share of SECONDS, on the stable toolchain. A target is either a libFuzzer binary in
# fuzz_targets or a unit test named fuzz_TARGET in a runtime crate, on which this crate must not depend.
# usage: fuzz/run.sh SECONDS [TARGET...]
#        fuzz/run.sh SECONDS decoders    only the libFuzzer targets, which need no RocksDB
# New inputs and crashes are saved in target/fuzz, or in FUZZ_TARGET_DIR. corpus/TARGET holds the committed inputs, and
# corpus/TARGET.dict is an optional libFuzzer dictionary.
set -eu

here=$(CDPATH='' cd -- "$(dirname -- "$0")" && pwd)
budget=${1:?usage: fuzz/run.sh SECONDS [TARGET...]}
shift
decoders=$(basename -s .rs "$here"/fuzz_targets/*.rs)
# shellcheck disable=SC2086
case "$*" in
'') set -- websocket proxy_header http_json http_body http_routes $decoders ;;
decoders) set -- $decoders ;;
esac
share=$((budget / $#))
[ "$share" -ge 1 ] || share=1

failed=
bins=
targets=
for target in "$@"; do
    if [ -f "$here/fuzz_targets/$target.rs" ]; then
        bins="$bins --bin $target"
        targets="$targets $target"
    else
        # A unit test shares the build of `make test`, and uses a new seed on each run.
        status=0
        output=$(WUKONG_FUZZ_SECONDS=$share WUKONG_FUZZ_SEED=$(date +%s)000000 cargo test ${CI:+--locked} -q \
            --manifest-path "$here/../Cargo.toml" --workspace \
            --lib "fuzz_$target" -- --nocapture 2>&1) || status=$?
        [ "$status" -ne 0 ] || output=$(echo "$output" | grep -o 'fuzz [a-z_]*: .*')
        echo "$output"
        [ "$status" -eq 0 ] || failed="$failed $target"
    fi
done

CARGO_TARGET_DIR=${FUZZ_TARGET_DIR:-${CARGO_TARGET_DIR:-$here/../target}/fuzz}
mkdir -p "$CARGO_TARGET_DIR"
CARGO_TARGET_DIR=$(CDPATH='' cd -- "$CARGO_TARGET_DIR" && pwd)
export CARGO_TARGET_DIR
host=$(rustc -vV | sed -n 's/^host: //p')
sancov="-Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 \
-Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table \
-Cllvm-args=-sanitizer-coverage-trace-compares --cfg fuzzing"

# shellcheck disable=SC2086
[ -z "$bins" ] || RUSTFLAGS=$sancov cargo build ${CI:+--locked} --manifest-path "$here/Cargo.toml" \
    --features libfuzzer --profile fuzz --target "$host" $bins

for target in $targets; do
    corpus=$CARGO_TARGET_DIR/corpus/$target
    crashes=$CARGO_TARGET_DIR/crashes/$target
    log=$CARGO_TARGET_DIR/$target.log
    seeds=$here/corpus/$target
    mkdir -p "$corpus" "$crashes"
    if [ "$target" = shard_msg ]; then
        # The golden samples always have the current encoding.
        sed -n 's/^ShardMsg[^ ]* //p' "$here"/../tests/fixtures/golden/*/shard-messages.txt | tr a-f A-F | cat -n |
            while read -r number hex; do printf %s "$hex" | basenc --base16 -d >"$corpus/golden-$number"; done
    fi
    set -- "$corpus"
    [ ! -d "$seeds" ] || set -- "$@" "$seeds"
    [ ! -f "$here/corpus/$target.dict" ] || set -- "$@" "-dict=$here/corpus/$target.dict"
    status=0
    "$CARGO_TARGET_DIR/$host/fuzz/$target" "$@" -max_len=4096 -timeout=10 -max_total_time="$share" \
        -print_final_stats=1 -artifact_prefix="$crashes/" >"$log" 2>&1 || status=$?
    executions=$(sed -n 's/^stat::number_of_executed_units: *//p' "$log" | tail -n 1)
    covered=$(sed -n 's/.* cov: \([0-9]*\) .*/\1/p' "$log" | tail -n 1)
    echo "fuzz $target: ${executions:-0} executions in ${share}s, coverage ${covered:-0}, exit $status"
    if [ "$status" -ne 0 ]; then
        tail -n 40 "$log"
        failed="$failed $target"
    fi
done

if [ -n "$failed" ]; then
    echo "fuzz: FAILED:$failed (inputs in $CARGO_TARGET_DIR/crashes)" >&2
    exit 1
fi
