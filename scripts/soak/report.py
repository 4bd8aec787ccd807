"""Plots the samples of a soak test, and detects growth."""

import math
import statistics

TITLES = {"memory": "Resident memory (MiB)", "disk": "Data directory (MiB)", "descriptors": "File descriptors"}
# In a shorter run, the caches are still filling during the third quarter.
GROWTH_SECONDS_MIN = 3000
# The factor by which the typical value may rise per quarter in the second half. Latency is noisier than the rest.
GROWTH_MAX = {"memory1": 1.05, "disk1": 1.1, "descriptors1": 1.1, "p99": 1.5}


def typical_value(name, values):
    # Disk usage rises for about ten minutes and then drops. A quarter holds one and a half of these cycles, so its
    # median would depend on their phase. The midrange of a quarter equals the median of a whole cycle.
    return (min(values) + max(values)) / 2 if name == "disk1" else statistics.median(values)


def find_growth(samples):
    """Prints the typical values of each quarter, and returns the names of the columns that keep growing."""
    growing, size = [], len(samples) // 4
    for name, factor in GROWTH_MAX.items():
        quarters = ([s[name] for s in samples[n * size:(n + 1) * size] if not math.isnan(s[name])] for n in range(4))
        levels = [typical_value(name, values or [math.nan]) for values in quarters]
        print(f"soak: {name:12} by quarter:", *(f"{level:8.1f}" for level in levels))
        # A value that has risen early and then stays level is a cache that has filled. A NaN fails.
        if not levels[3] <= max(factor * levels[2], factor**2 * min(levels[1:3])):
            growing.append(name)
    return growing if samples[-1]["seconds"] >= GROWTH_SECONDS_MIN else []


def plot(samples, events, title, path):
    """`events` maps "restart" and "backup" to their start times in seconds."""
    import matplotlib
    from matplotlib.figure import Figure

    matplotlib.rcParams.update({"svg.fonttype": "none", "axes.spines.top": False, "axes.spines.right": False})
    figure, minutes = Figure(figsize=(9, 9), layout="constrained"), [s["seconds"] / 60 for s in samples]
    *usages, latency = figure.subplots(4, sharex=True)
    for axes, (name, label) in zip(usages, TITLES.items()):
        for node, note in ((1, " (never restarted)"), (2, ""), (3, "")):
            axes.plot(minutes, [s[f"{name}{node}"] for s in samples], linewidth=1, label=f"node {node}{note}")
        axes.set(ylabel=label, ylim=(0, 1.1 * axes.get_ylim()[1]))
    latency.plot(minutes, [s["p99"] for s in samples], linewidth=1, color="black")
    latency.set(ylabel="SENDACK P99 (ms)", xlabel="Minutes", yscale="log")
    for name, marker in (("restart", "rv"), ("backup", "bs")):
        times = [seconds / 60 for seconds in events[name]]
        latency.plot(times, [0.97] * len(times), marker, ms=4, label=name, transform=latency.get_xaxis_transform())
    for axes in (usages[0], latency):
        axes.legend(ncol=3, frameon=False, loc="lower right", bbox_to_anchor=(1, 1))
    figure.suptitle(title)
    figure.savefig(path, metadata=dict.fromkeys(("Creator", "Date", "Format", "Type")))
