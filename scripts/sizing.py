#!/usr/bin/env python3
"""Produces the data and the plots of the sizing guide (docs/operations/sizing.md).

    scripts/sizing.py measure SERVER_BINARY    runs `wukongim bench` and writes the results file (about six minutes)
    scripts/sizing.py plot                     reads the results file and writes the SVG files (needs matplotlib)

Measure on an otherwise idle Linux host, with an optimized build. See "Sizing measurements" in
docs/reference/benchmarks.md.
"""

import argparse
import collections
import json
import pathlib
import subprocess
import sys
import tempfile
import time

DOCS = pathlib.Path(__file__).resolve().parent.parent / "docs"
RUN_TIMEOUT_SECONDS = 600
# The server quiesces a channel after at most this many seconds without a message.
QUIESCE_SECONDS = 10

Scope = collections.namedtuple("Scope", "warmup seconds load_shares channels shards sparse")
FULL = Scope(
    warmup=1,
    seconds=3,
    load_shares=(0.05, 0.2, 0.4, 0.6, 0.8),
    channels=(100, 1_000, 10_000, 36_000),
    shards=(1, 2, 4, 16),
    sparse="--channels 10000",
)
QUICK = Scope(
    warmup=0,
    seconds=1,
    load_shares=(0.1, 0.5),
    channels=(100, 2_000),
    shards=(1, 4),
    sparse="--channels 1000 --states restarted --idle 0",
)


class Bench:
    """Runs `wukongim bench` against temporary local servers."""

    def __init__(self, options, scope):
        self.options, self.scope, self.host, self.started = options, scope, None, time.monotonic()

    def run(self, nodes, load, warmup=None):
        """Returns the `results` of one run. `load` has the workload's arguments. Exits if the run fails."""
        print(f"{time.monotonic() - self.started:4.0f} s  --nodes {nodes} {load}", flush=True)
        command = [self.options.binary, "bench", "--self-host", "--no-pin", "--nodes", str(nodes), *load.split()]
        command += ["--warmup", str(warmup or self.scope.warmup), "--seconds", str(self.scope.seconds)]
        # A new cluster would wait for 5 s before it balances its slots. An older server may lack this test setting.
        server = self.options.server_bin
        command += ["--server-bin", server] if server else ["--server-arg=--test-timeout=rebalance=250ms"]
        with tempfile.NamedTemporaryFile() as file:
            command += ["--json", file.name]
            run = subprocess.run(command, capture_output=True, text=True, timeout=RUN_TIMEOUT_SECONDS, check=False)
            if run.returncode != 0:
                sys.exit(f"{' '.join(command)} failed with exit code {run.returncode}:\n{run.stdout}{run.stderr}")
            report = json.loads(pathlib.Path(file.name).read_text())
        for note in report["notes"]:
            print(f"        note: {note}")
        self.host = self.host or report["host"]
        return report["results"]

    def pairs(self, nodes, load, channels=1000, warmup=None):
        """Sends to `channels` person channels round-robin."""
        return self.run(nodes, f"--workload pairs --users 500 --pairs {channels} {load}", warmup)

    def at_fixed_rate(self, nodes, load="", channels=1000):
        """Returns the rate that was reached and the CPU time per message at `--rate`."""
        # If channels quiesce between their messages, the load is steady only after each channel has had a message.
        cycle_seconds = channels / self.options.rate
        warmup = round(cycle_seconds) if cycle_seconds > QUIESCE_SECONDS else None
        results = self.pairs(nodes, f"--rate {self.options.rate} {load}".strip(), channels, warmup)
        return {"nodes": nodes, "rate": results["rate_acked"], "cpu_us": results["server_cpu_seconds_per_million"]}


def measure_latency(bench, data):
    """Finds the capacity in a closed loop, and measures the latency at fractions of it."""
    for nodes in (1, 3):
        capacity = bench.pairs(nodes, "--in-flight 1000")
        for share in bench.scope.load_shares:
            results = bench.pairs(nodes, f"--rate {share * capacity['rate_acked']:.0f}")
            percentiles = {f"{p}_ms": results["send_ack"][f"{p}_us"] / 1000 for p in ("p50", "p99")}
            data["latency"].append({"nodes": nodes, "rate": results["rate_acked"], **percentiles})


def measure_cpu(bench, data):
    """Measures the CPU time per message by number of channels, by number of shards, and by state of the channel."""
    for nodes in (1, 3):
        for channels in bench.scope.channels:
            data["channels"].append({"channels": channels, **bench.at_fixed_rate(nodes, channels=channels)})
        for shards in bench.scope.shards:
            data["shards"].append({"shards": shards, **bench.at_fixed_rate(nodes, f"--shards {shards}")})
    sparse = bench.run(3, f"--workload sparse {bench.scope.sparse}")
    for state in (state for state in ("new", "evicted", "restarted") if state in sparse):
        results = sparse[state]
        data["states"].append({"state": state, "rate": results["rate_acked"], "cpu_us": results["costs"]["cpu_us"]})


def measure_nodes(bench, data):
    """Measures the work of each node in clusters of different sizes."""
    for nodes in (3, 5, 7):
        results = bench.pairs(nodes, f"--rate {bench.options.rate}")
        names = ("cpu_us", "rows_written", "peer_bytes")
        per_node = {name: [node[name] for node in results["costs"]["nodes"]] for name in names}
        data["nodes"].append({"nodes": nodes, "rate": results["rate_acked"], **per_node})


def measure(options):
    bench, data = Bench(options, QUICK if options.quick else FULL), collections.defaultdict(list)
    for step in (measure_latency, measure_cpu, measure_nodes):
        step(bench, data)

    # One line per data point, with three significant digits, keeps the file small and its changes readable.
    def line(value):
        return json.dumps(json.loads(json.dumps(value), parse_float=lambda text: float(f"{float(text):.3g}")))

    fields = [f'"setup": {line({"quick": options.quick, "rate": options.rate, "host": bench.host})}']
    fields += [f'"{name}": [\n  ' + ",\n  ".join(map(line, points)) + "\n]" for name, points in data.items()]
    options.results.write_text("{\n" + ",\n".join(fields) + "\n}\n")
    print(f"{time.monotonic() - bench.started:4.0f} s  wrote {options.results}")


def node_label(nodes):
    return "1 node" if nodes == 1 else f"{nodes} nodes"


def series(points, nodes, *names):
    """Returns one list per name, with the values of the points that were measured on `nodes` nodes."""
    return [[point[name] for point in points if point["nodes"] == nodes] for name in names]


def mark_overload(axes, data, points, x, y):
    """Annotates the points at which the server did not keep up with the fixed rate."""
    for point in (point for point in points if point["rate"] < 0.9 * data["setup"]["rate"]):
        axes.annotate(f"only {point['rate']:,.0f}/s", (x(point), y(point)), (0, 6), textcoords="offset points",
                      ha="center", color="C3", fontsize="small")


def plot_latency(figure, data):
    figure.suptitle("SENDACK latency against throughput (1,000 busy channels, open loop)")
    for axes, nodes in zip(figure.subplots(1, 2, sharey=True), (1, 3)):
        rates, p50, p99 = series(data["latency"], nodes, "rate", "p50_ms", "p99_ms")
        axes.plot(rates, p99, "o-", color="C1", label="P99")
        axes.plot(rates, p50, "o-", color="C0", label="P50")
        axes.set(title=node_label(nodes), xlabel="messages per second", ylabel="ms", yscale="log", xlim=(0, None))
        axes.xaxis.set_major_formatter("{x:,.0f}")
        axes.yaxis.set_major_formatter("{x:g}")
        axes.yaxis.set_minor_formatter(lambda value, _: f"{value:g}" if f"{value:e}"[0] in "25" else "")
        axes.legend()


def plot_cpu(figure, data):
    figure.suptitle("CPU time per message, summed over the nodes")
    *curves, states = figure.subplots(1, 3)
    for axes, name, label in zip(curves, ("channels", "shards"), ("channels in use", "shards per node")):
        for nodes in (1, 3):
            counts, cpu = series(data[name], nodes, name, "cpu_us")
            axes.plot(counts, cpu, "o-", label=node_label(nodes))
        mark_overload(axes, data, data[name], lambda point, name=name: point[name], lambda point: point["cpu_us"])
        axes.set(title=f"{data['setup']['rate']:,} messages/s", xlabel=label, ylabel="µs", xscale="log")
        axes.set_ylim(0, 1.15 * max(point["cpu_us"] for point in data[name]))
        axes.set_xticks(counts, [f"{count:,}" for count in counts])
        axes.minorticks_off()
        axes.legend()
    bars = states.bar(*zip(*((point["state"], point["cpu_us"]) for point in data["states"])), color="C1")
    states.bar_label(bars, fmt="%.0f")
    states.set(title="one message per channel, 3 nodes", xlabel="state of the channel", ylabel="µs", ymargin=0.1)


def plot_nodes(figure, data):
    figure.suptitle(f"Work of one node per message of the cluster (3 replicas, {data['setup']['rate']:,} messages/s)")
    panels = {"cpu_us": "CPU time, µs", "rows_written": "rows written", "peer_bytes": "bytes sent to other nodes"}
    for axes, (name, title) in zip(figure.subplots(1, 3), panels.items()):
        labels, values = zip(*((node_label(point["nodes"]), point[name]) for point in data["nodes"]))
        means = [sum(nodes) / len(nodes) for nodes in values]
        axes.bar_label(axes.bar(labels, means, label="mean"), fmt="%.3g", label_type="center", color="white")
        axes.plot(labels, [max(nodes) for nodes in values], "_", color="black", markersize=24, label="busiest node")
        mark_overload(axes, data, data["nodes"], lambda point: node_label(point["nodes"]),
                      lambda point, name=name: max(point[name]))
        axes.set(title=title, ymargin=0.3)
    axes.legend(ncols=2, loc="upper right")


def plot(options):
    try:
        import matplotlib
        from matplotlib.figure import Figure
    except ImportError:
        sys.exit("plotting needs matplotlib 3.6 or later: install python3-matplotlib, or run `pip install matplotlib`")
    if not options.results.exists():
        sys.exit(f"{options.results} does not exist: run `scripts/sizing.py measure` first")
    data = json.loads(options.results.read_text())
    host = data["setup"]["host"]
    caption = f"All nodes and the load generator shared {host['cpus']} CPUs ({host['cpu_model']}). 256-byte messages."
    caption += " QUICK RUN: the values are not reliable." if data["setup"]["quick"] else ""
    # With a fixed salt and no metadata, the same results produce the same files.
    matplotlib.rcParams.update({
        "svg.hashsalt": "sizing", "svg.fonttype": "none", "axes.spines.top": False, "axes.spines.right": False,
        "axes.grid": True, "axes.grid.axis": "y", "axes.axisbelow": True, "grid.alpha": 0.3, "axes.titlesize": "medium",
    })
    options.pictures.mkdir(parents=True, exist_ok=True)
    for draw in (plot_latency, plot_cpu, plot_nodes):
        figure = Figure(figsize=(11, 4), layout="constrained")
        draw(figure, data)
        figure.supxlabel(caption, fontsize="small", color="dimgray")
        path = options.pictures / f"sizing-{draw.__name__.removeprefix('plot_')}.svg"
        figure.savefig(path, metadata=dict.fromkeys(("Creator", "Date", "Format", "Type")))
        print(f"wrote {path}")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    commands = parser.add_subparsers(required=True, metavar="{measure,plot}")
    measuring, plotting = commands.add_parser("measure"), commands.add_parser("plot")
    measuring.add_argument("binary", help="the wukongim binary, which is both the server and the load generator")
    measuring.add_argument("--quick", action="store_true", help="check the script in about a minute")
    measuring.add_argument("--rate", type=int, default=3000, help="messages per second of the fixed-rate runs")
    measuring.add_argument("--server-bin", metavar="FILE", help="measure this server instead, such as an older one")
    plotting.add_argument("--pictures", type=pathlib.Path, default=DOCS / "pictures", metavar="DIR")
    for command, action in ((measuring, measure), (plotting, plot)):
        command.add_argument("--results", type=pathlib.Path, default=DOCS / "reference/sizing.json", metavar="FILE")
        command.set_defaults(action=action)
    options = parser.parse_args()
    is_trial = options.action is measure and (options.quick or options.server_bin)
    if is_trial and options.results == measuring.get_default("results"):
        parser.error("--quick and --server-bin need --results FILE, so that the published results stay unchanged")
    options.action(options)


if __name__ == "__main__":
    main()
