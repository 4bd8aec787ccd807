#!/usr/bin/env bash
# Three nodes on this machine, until ctrl-C: scripts/cluster.sh SERVER [options for all nodes]. `make cluster` builds the server and calls this.
# CLUSTER_DIR holds their data, logs and secret. PORT_OFFSET is added to all ports.
set -euo pipefail

server=${1:?usage: scripts/cluster.sh SERVER [options of wukongim run]}
shift
dir=${CLUSTER_DIR:-wukongim-cluster}
offset=${PORT_OFFSET:-0}
pids=()

# The address of node $2 whose port at the first node is $1.
at() { echo "127.0.0.1:$(($1 + offset + $2 - 1))"; }

stop() {
    trap '' INT TERM HUP
    # shellcheck disable=SC2046  # one word for each process
    kill $(jobs -p) 2>/dev/null || true
    wait
    echo "cluster: stopped; the data stays in $dir"
}

umask 077
mkdir -p "$dir"
[ -s "$dir/secret" ] || od -An -N24 -tx1 /dev/urandom | tr -d ' \n' >"$dir/secret"
trap stop EXIT
trap 'exit 0' INT TERM HUP

for n in 1 2 3; do
    cat >"$dir/node$n.yaml" <<END
dataDir: "$dir/node$n"
addr: $(at 5100 $n)
wsAddr: $(at 5200 $n)
httpAddr: $(at 5001 $n)
manager:
  addr: $(at 5300 $n)
cluster:
  nodeId: 100$n
  addr: $(at 11110 $n)
  initNodes: ["1001@$(at 11110 1)", "1002@$(at 11110 2)", "1003@$(at 11110 3)"]
  secret: "$(cat "$dir/secret")"
demo:
  addr: $(at 5172 $n)
END
    rm -f "$dir/node$n.ready"
    # In a process group of its own: ctrl-C would be a first signal and ours a second, which ends a node at once.
    set -m
    "$server" run --config "$dir/node$n.yaml" --ready-file "$dir/node$n.ready" "$@" </dev/null >"$dir/node$n.log" 2>&1 &
    set +m
    pids[n]=$!
done

echo "cluster: starting three nodes; their logs are $dir/node*.log"
until [ -e "$dir/node1.ready" ] && [ -e "$dir/node2.ready" ] && [ -e "$dir/node3.ready" ]; do
    for n in 1 2 3; do
        kill -0 "${pids[n]}" 2>/dev/null && continue
        echo "cluster: node 100$n did not start (if a port is taken, PORT_OFFSET=1000 moves all of them):" >&2
        tail -n 3 "$dir/node$n.log" >&2
        exit 1
    done
    sleep 0.1
done

row() { printf '%-6s%-9s%-17s%-17s%s\n' "$@"; }
echo
row NODE PID TCP WEBSOCKET "HTTP API"
for n in 1 2 3; do row "100$n" "${pids[n]}" "$(at 5100 $n)" "$(at 5200 $n)" "$(at 5001 $n)"; done
cat <<END

What to try, in two windows of a browser:

    http://$(at 5172 1)/?uid=alice&to=bob
    http://$(at 5172 2)/?uid=bob&to=alice

and in other terminals:

    $server chat --uid alice --to bob --addr $(at 5100 1) --http $(at 5001 1)
    $server chat --uid bob --to alice --addr $(at 5100 2) --http $(at 5001 2)
    kill -9 ${pids[3]}
    $server cluster status --http $(at 5001 1)
    $server run --config $dir/node3.yaml $*

Ctrl-C stops the nodes that were started here.
END
wait
