#!/usr/bin/env bash
# The highest rate of `pairs` without a webhook, with one that accepts, and with a dead one (docs/benchmarks.md).
# A machine whose speed drifts spoils searches that run one after the other, so here the three take turns at every try. Each goes up
# after a try that was sustained and down after one that was not, and so comes to move around its highest rate.
set -euo pipefail
binary=${1:?usage: scripts/webhook-cost.sh BINARY [FIRST_RATE] [ROUNDS]}
first=${2:-16000} rounds=${3:-12}
kinds=(none accepting dead) rates=("$first" "$first" "$first") sums=(0 0 0)
settling=$((rounds / 4))

for ((round = 0; round < rounds; round++)); do
    for turn in 0 1 2; do
        k=$(((round + turn) % 3))
        args=(--workload pairs --self-host --warmup 4 --seconds 4 --rate "${rates[k]}")
        ((k == 0)) || args+=(--webhook "${kinds[k]}")
        report=$("$binary" bench "${args[@]}" 2>&1) || { echo "$report" >&2; exit 1; }
        # As `--saturate` judges: both P99 below 100 ms, and 98 % acknowledged and delivered in time.
        verdict=$(awk '/^rate /{ok += $4 + 0 >= 0.98 * $2 && $6 + 0 >= 0.98 * $2} /^(SENDACK|RECV) /{ok += $5 < 100; p99 = $5}
            END {print (ok == 3 ? "sustained" : "missed") ", RECV P99 " p99 " ms"}' <<<"$report")
        echo "round $((round + 1)) of $rounds: ${kinds[k]} at ${rates[k]}/s $verdict"
        if [[ $verdict == sustained* ]]; then rates[k]=$((rates[k] * 106 / 100)); else rates[k]=$((rates[k] * 100 / 106)); fi
        ((round < settling)) || sums[k]=$((sums[k] + rates[k]))
    done
done
for k in 0 1 2; do echo "${kinds[k]}: $((sums[k] / (rounds - settling)))/s, $((100 * sums[k] / sums[0])) %"; done
