#!/usr/bin/env bash
# Measures the cost of a webhook for the `pairs` workload: the maximum rate, and P99 latency at a fixed rate
# (docs/reference/benchmarks.md).
#
# The speed of a host drifts, which would bias consecutive searches, so each round runs every configuration once.
# `control` is a second configuration without a webhook. Its difference from `none` shows the measurement noise.
set -euo pipefail
binary=${1:?usage: scripts/webhook-cost.sh BINARY [FIRST_RATE] [ROUNDS] [FIXED_RATE]}
first=${2:-16000} rounds=${3:-24} fixed=${4:-5000}
kinds=(none accepting control dead)
samples=$(mktemp)
trap 'rm -f "$samples"' EXIT

# measure KIND RATE: prints the higher P99 of SENDACK and RECV in ms, and the webhook lag. The lag is the number of
# messages that the receiver got after the load ended, divided by the rate, in seconds.
measure() {
    local kind=$1 rate=$2 args=() report
    [[ $kind == none || $kind == control ]] || args=(--webhook "$kind")
    report=$("$binary" bench --workload pairs --self-host --warmup 4 --seconds 4 --rate "$rate" "${args[@]}" 2>&1) ||
        { echo "$report" >&2; return 1; }
    awk -v rate="$rate" '
        /^(SENDACK|RECV) / && $5 > p99 {p99 = $5}
        /^webhook +received/ {late = $5}
        END {printf "%s %.2f\n", p99, late / rate}' <<<"$report"
}

# These functions take PHASE KIND COLUMN, and print the matching samples, their median, or their geometric mean.
column() { awk -v phase="$1" -v kind="$2" -v field="$3" '$1 == phase && $2 == kind {print $field}' "$samples"; }
median() {
    column "$@" | sort -g | awk '{all[NR] = $1} END {print (all[int((NR + 1) / 2)] + all[int(NR / 2) + 1]) / 2}'
}
mean() { column "$@" | awk '{sum += log($1)} END {printf "%.0f\n", exp(sum / NR)}'; }

# Each rate increases after a P99 below 100 ms and decreases after a P99 above it. The step grows with the distance from
# 100 ms, so the rate oscillates around the maximum.
rates=("$first" "$first" "$first" "$first")
for ((round = 1; round <= rounds; round++)); do
    for turn in 0 1 2 3; do
        k=$(((round + turn) % 4))
        result=$(measure "${kinds[k]}" "${rates[k]}")
        echo "round $round of $rounds: ${kinds[k]} at ${rates[k]}/s: P99 ${result% *} ms, webhook lag ${result#* } s"
        rates[k]=$(awk -v rate="${rates[k]}" -v p99="${result% *}" 'BEGIN {printf "%.0f", rate * (100 / p99) ^ 0.07}')
        ((round <= rounds / 7)) || echo "highest ${kinds[k]} ${rates[k]} $result" >>"$samples"
    done
done
for ((round = 1; round <= (rounds + 3) / 4; round++)); do
    for turn in 0 1 2 3; do
        kind=${kinds[(round + turn) % 4]}
        result=$(measure "$kind" "$fixed")
        echo "fixed rate, round $round: $kind: P99 ${result% *} ms"
        echo "fixed $kind $fixed $result" >>"$samples"
    done
done

# Percentages are relative to the mean of the two configurations without a webhook.
none=$((($(mean highest none 3) + $(mean highest control 3)) / 2))
for kind in none control accepting dead; do
    rate=$(mean highest "$kind" 3)
    echo "$kind: $rate/s, $(((100 * rate + none / 2) / none)) %, webhook lag $(median highest "$kind" 5) s;" \
        "at $fixed/s P99 $(median fixed "$kind" 4) ms"
done
