#!/usr/bin/env bash
# Runs a three-node cluster on this host until Ctrl-C. `make cluster` builds the server and calls this script.
#
#     scripts/cluster.sh SERVER [options for all nodes]
#
# CLUSTER_DIR is the directory for the data, the logs and the cluster secret. PORT_OFFSET is added to all ports.
set -euo pipefail

server=${1:?usage: scripts/cluster.sh SERVER [options of wukongim run]}
shift
dir=${CLUSTER_DIR:-wukongim-cluster}
offset=${PORT_OFFSET:-0}
pids=()

# addr BASE_PORT N: prints the address of node N. Node 1 uses BASE_PORT, and the other nodes use the following ports.
addr() { echo "127.0.0.1:$(($1 + offset + $2 - 1))"; }

stop() {
    trap '' INT TERM HUP
    # shellcheck disable=SC2046  # split into one argument per process id
    kill $(jobs -p) 2>/dev/null || true
    wait
    echo "cluster: stopped; the data remains in $dir"
}

# Starting the nodes would overwrite the configuration files and logs of a cluster that is still running.
for n in 1 2 3; do
    pid=$(cat "$dir/node$n/wukongim.pid" 2>/dev/null) || continue
    [[ $(ps -ww -o args= -p "$pid" 2>/dev/null) = *"node$n.yaml"* ]] || continue
    echo "cluster: node 100$n of $dir is already running (process $pid). Stop it, or set CLUSTER_DIR and PORT_OFFSET" \
        "for a second cluster." >&2
    exit 1
done

umask 077
mkdir -p "$dir"
[ -s "$dir/secret" ] || od -An -N24 -tx1 /dev/urandom | tr -d ' \n' >"$dir/secret"
trap stop EXIT
trap 'exit 0' INT TERM HUP

for n in 1 2 3; do
    cat >"$dir/node$n.yaml" <<END
dataDir: "$dir/node$n"
addr: $(addr 5100 $n)
wsAddr: $(addr 5200 $n)
httpAddr: $(addr 5001 $n)
manager:
  addr: $(addr 5300 $n)
cluster:
  nodeId: 100$n
  addr: $(addr 11110 $n)
  initNodes: ["1001@$(addr 11110 1)", "1002@$(addr 11110 2)", "1003@$(addr 11110 3)"]
  secret: "$(cat "$dir/secret")"
readReceipts: true
clientApi:
  addr: $(addr 5400 $n)
  features: [profiles, groups, blocking, online, pins, reports, account]
  reactions: ["👍", "❤️", "😂", "😮", "😢", "🎉"]
demo:
  addr: $(addr 5172 $n)
END
    rm -f "$dir/node$n.ready"
    # Use a separate process group. Otherwise the node gets both Ctrl-C and our signal, and a second signal makes it
    # exit without a graceful shutdown.
    set -m
    "$server" run --config "$dir/node$n.yaml" --ready-file "$dir/node$n.ready" "$@" </dev/null >"$dir/node$n.log" 2>&1 &
    set +m
    pids[n]=$!
done

echo "cluster: starting three nodes; their logs are $dir/node*.log"
until [ -e "$dir/node1.ready" ] && [ -e "$dir/node2.ready" ] && [ -e "$dir/node3.ready" ]; do
    for n in 1 2 3; do
        kill -0 "${pids[n]}" 2>/dev/null && continue
        echo "cluster: node 100$n did not start (if a port is in use, set PORT_OFFSET=1000 to shift all ports):" >&2
        tail -n 3 "$dir/node$n.log" >&2
        exit 1
    done
    sleep 0.1
done

row() { printf '%-6s%-9s%-17s%-17s%s\n' "$@"; }
echo
row NODE PID TCP WEBSOCKET "HTTP API"
for n in 1 2 3; do row "100$n" "${pids[n]}" "$(addr 5100 $n)" "$(addr 5200 $n)" "$(addr 5001 $n)"; done
cat <<END

To chat, open these in two browser windows:

    http://$(addr 5172 1)/?uid=alice&to=bob
    http://$(addr 5172 2)/?uid=bob&to=alice

The console is at http://$(addr 5300 1)/. To chat from two other terminals, run:

    $server chat --uid alice --to bob --addr $(addr 5100 1) --http $(addr 5001 1)
    $server chat --uid bob --to alice --addr $(addr 5100 2) --http $(addr 5001 2)

To test a failover, kill node 1003, look at the cluster, and restart the node:

    kill -9 ${pids[3]}
    $server cluster status --http $(addr 5001 1)
    $server run --config $dir/node3.yaml $*

Ctrl-C stops the nodes that this script started.
END
wait
