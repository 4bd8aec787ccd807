#!/usr/bin/env bash
# Measures the cost of maintenance on a server with a large database: the duration of backup, restore, verify, erasure
# and retention, and the latency of the `pairs` workload (W1) while they run.
#
#     scripts/maintenance-cost.sh BINARY [MESSAGES]
#
#     RATE    messages per second of the workload (default 5000)
#     PAIRS   number of sender/receiver pairs (default 1000)
#     QUIET   duration of the baseline measurement in seconds (default 20); erasure and retention use twice as long
#     DIR     parent directory of the data (default .); needs free space of four times the database size
#     STORE   optional directory in which the filled database is saved for later runs
set -euo pipefail
export LC_ALL=C
binary=${1:?usage: scripts/maintenance-cost.sh BINARY [MESSAGES]}
messages=${2:-10000000} rate=${RATE:-5000} pairs=${PAIRS:-1000} baseline_seconds=${QUIET:-20}
channels=$((messages < 100000 ? messages / 100 + 1 : 1000))
work=$(mktemp -d "${DIR:-.}/maintenance-cost.XXXXXX")
data=$work/store/data
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$work"' EXIT

row() { printf '%-28s %s\n' "$1" "$2"; }
size() { du -sm "$1" | awk '{print $1 " MiB"}'; }
die() { cat "$1" >&2; exit 1; }

# timed NAME COMMAND...: runs the command, prints its duration, and sets `elapsed` to the seconds, rounded up.
timed() {
    local started=$EPOCHREALTIME seconds
    "${@:2}" >"$work/out" 2>"$work/errors" || { cat "$work/out" >&2; die "$work/errors"; }
    seconds=$(awk -v from="$started" -v to="$EPOCHREALTIME" 'BEGIN {printf "%.1f", to - from}')
    elapsed=$((${seconds%.*} + 1))
    row "$1" "$seconds s  $(tail -n 1 "$work/out")"
}

# start DIR: starts a server on that data directory. Sets `server` to its process id and `http` to its API address.
start() {
    rm -f "$work/ready"
    WK_EXTERNAL_IP=127.0.0.1 "$binary" run --data-dir "$1" --ready-file "$work/ready" \
        --tcp-addr 127.0.0.1:0 --ws-addr 127.0.0.1:0 --http-addr 127.0.0.1:0 >"$work/server.log" 2>&1 &
    server=$!
    for _ in {1..6000}; do
        [[ ! -s $work/ready ]] && kill -0 "$server" 2>/dev/null || break
        sleep 0.05
    done
    http=$(grep -oP '"http": ?"\K[^"]+' "$work/ready") || die "$work/server.log"
}
stop() { kill "$server"; wait "$server"; }

# under_load NAME SECONDS [COMMAND...]: measures W1 for SECONDS. The command starts when the warm-up ends.
under_load() {
    local load warmup=3
    : >"$work/w1"
    "$binary" bench --workload pairs --http "$http" --no-pin --pairs "$pairs" --rate "$rate" --warmup $warmup \
        --seconds "$2" >"$work/w1" 2>&1 &
    load=$!
    if (($# > 2)); then
        # The load generator prints a line each second.
        until (($(grep -c 'P99 so far' "$work/w1") >= warmup)) || ! kill -0 "$load" 2>/dev/null; do sleep 0.1; done
        timed "$1" "${@:3}"
    fi
    wait "$load" || die "$work/w1"
    row "W1, $1" "$(awk '/^(SENDACK|RECV) / {printf "%s P50 %s, P99 %s ms; ", $1, $3, $5}' "$work/w1")$2 s at $rate/s"
}

timed fill "$binary" bench --workload restart --self-host --no-pin --store "${STORE:-$work/store}" --repeat 1 \
    --messages "$messages" --channels "$channels"
[[ -z ${STORE:-} ]] || cp -a "$STORE" "$work/store"
sync
row data "$messages messages, $(size "$data")"
start "$data"

# A backup is slower under load. A measurement that lasts as long as the backup without load therefore ends before the
# backup does, except for rounding to whole seconds.
backup=("$binary" backup "$work/backups" --http "$http")
timed "backup, no load" "${backup[@]}"
full=$elapsed
timed "incremental, no load" "${backup[@]}"
incremental=$elapsed
rm -r "$work/backups"
under_load baseline "$baseline_seconds"
under_load backup "$full" "${backup[@]}"
under_load incremental "$incremental" "${backup[@]}"
row "peak server memory" "$(awk '/^VmHWM/ {print int($2 / 1024) " MiB"}' "/proc/$server/status")"
stop

timed restore "$binary" restore "$work/backups" --data-dir "$work/restored"
timed verify "$binary" verify "$work/backups"
timed "verify --data-dir" "$binary" verify "$work/backups" --data-dir "$work/restored"
WK_RETENTION_PRUNEDELAY=1s timed "first start" start "$work/restored"
under_load restored "$baseline_seconds"
row sizes "repository $(size "$work/backups"), restored $(size "$work/restored")"
rm -r "$work/backups"

post() { curl -sS --fail-with-body "$http$1" -d "$2"; }
wait_until_pruned() {
    for _ in {1..3600}; do
        [[ $(curl -sS "$http/retention") != *'"unpruned":0'* ]] || return 0
        sleep 0.5
    done
    return 1
}
# Erases the channels of the fill step. With millions of messages, they are much longer than the channels of W1.
erase_all() {
    python3 - "$http" $((messages / channels)) <<'PYTHON'
import http.client, json, sys, urllib.parse
api, page, erased, left = http.client.HTTPConnection(sys.argv[1]), {"next": ""}, 0, 0
def call(path, body=None):
    api.request("POST" if body else "GET", path, body and json.dumps(body))
    return json.load(api.getresponse())
while page["next"] or "items" not in page:
    page = call("/channels?limit=500" + (page["next"] and "&after=" + urllib.parse.quote(page["next"])))
    for channel in (c for c in page["items"] if c["last_seq"] >= int(sys.argv[2]) * 0.9):
        done = call("/channel/erase", {key: channel[key] for key in ("channel_id", "channel_type")})
        erased, left = erased + done["erased"]["messages"], left + done["left"]["messages"]
print(erased, "erased,", left, "left")
PYTHON
}
under_load erasure "$((2 * baseline_seconds))" erase_all
timed "remaining pruning" wait_until_pruned
timed compaction post /retention/compact '{}'
row "after erasure" "$(size "$work/restored")"
stop
rm -r "$work/restored"

# Set a retention rule that keeps a tenth of the messages. Measure W1 during deletion and during compaction.
WK_RETENTION_PRUNEDELAY=1s start "$data"
row "before retention" "$(size "$data")"
post /retention "{\"all\": true, \"max_count\": $((messages / channels / 10))}" >/dev/null
under_load retention "$((2 * baseline_seconds))" post /retention/run '{}'
timed "remaining pruning" wait_until_pruned
under_load compaction "$baseline_seconds" post /retention/compact '{}'
row "after retention" "$(size "$data")"
stop
