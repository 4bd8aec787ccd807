#!/usr/bin/env bash
# What a webhook costs `pairs`: the highest rate, and P99 at a fixed one (docs/reference/benchmarks.md).
# A machine whose speed drifts spoils searches that run one after the other, so here the servers take turns at every try. The control is a
# second server without a receiver: how far it is from the first is what the machine alone makes of equal servers.
set -euo pipefail
binary=${1:?usage: scripts/webhook-cost.sh BINARY [FIRST_RATE] [ROUNDS] [FIXED_RATE]}
first=${2:-16000} rounds=${3:-24} fixed=${4:-5000}
kinds=(none accepting control dead)
tries=$(mktemp)
trap 'rm -f "$tries"' EXIT

# Prints the higher P99 of SENDACK and RECV in ms, and how many seconds' worth of messages the receiver was told after the load.
try() {
    local kind=$1 rate=$2 args=() report
    [[ $kind == none || $kind == control ]] || args=(--webhook "$kind")
    report=$("$binary" bench --workload pairs --self-host --warmup 4 --seconds 4 --rate "$rate" "${args[@]}" 2>&1) ||
        { echo "$report" >&2; return 1; }
    awk -v rate="$rate" '/^(SENDACK|RECV) / && $5 > p99 {p99 = $5} /^webhook +told/ {late = $6} END {printf "%s %.2f\n", p99, late / rate}' <<<"$report"
}

# Of a column of the tries of one part and kind: its median, or its geometric mean.
column() { awk -v part="$1" -v kind="$2" -v at="$3" '$1 == part && $2 == kind {print $at}' "$tries"; }
median() { column "$@" | sort -g | awk '{all[NR] = $1} END {print (all[int((NR + 1) / 2)] + all[int(NR / 2) + 1]) / 2}'; }
mean() { column "$@" | awk '{sum += log($1)} END {printf "%.0f\n", exp(sum / NR)}'; }

# Each goes up after a P99 below 100 ms and down after one above, the further the more it was off. So it moves around its highest rate.
rates=("$first" "$first" "$first" "$first")
for ((round = 1; round <= rounds; round++)); do
    for turn in 0 1 2 3; do
        k=$(((round + turn) % 4))
        found=$(try "${kinds[k]}" "${rates[k]}")
        echo "round $round of $rounds: ${kinds[k]} at ${rates[k]}/s: P99 ${found% *} ms, told ${found#* } s late"
        rates[k]=$(awk -v rate="${rates[k]}" -v p99="${found% *}" 'BEGIN {printf "%.0f", rate * (100 / p99) ^ 0.07}')
        ((round <= rounds / 7)) || echo "highest ${kinds[k]} ${rates[k]} $found" >>"$tries"
    done
done
for ((round = 1; round <= (rounds + 3) / 4; round++)); do
    for turn in 0 1 2 3; do
        kind=${kinds[(round + turn) % 4]}
        found=$(try "$kind" "$fixed")
        echo "fixed rate, round $round: $kind: P99 ${found% *} ms"
        echo "fixed $kind $fixed $found" >>"$tries"
    done
done

# Per cent are of both servers without a receiver.
none=$((($(mean highest none 3) + $(mean highest control 3)) / 2))
for kind in none control accepting dead; do
    rate=$(mean highest "$kind" 3)
    echo "$kind: $rate/s, $(((100 * rate + none / 2) / none)) %, told $(median highest "$kind" 5) s late; at $fixed/s P99 $(median fixed "$kind" 4) ms"
done
