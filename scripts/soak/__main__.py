"""Runs three nodes under load, with retention, backups and restarts. See "Soak test" in docs/internals/testing.md."""

import argparse
import asyncio
import collections
import contextlib
import csv
import gc
import importlib.util
import json
import math
import random
import signal
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cluster import TIMEOUT_SECONDS, Cluster, Failure, fetch
from features import FEATURES, Round
from load import GROUP, LIVE_ROOM, PERSON, Backend, Chat, write_messages
from report import find_growth, plot

RETENTION_SECONDS = 300
# The interval of backups and of restarts.
CYCLE_SECONDS = 300


class Soak:
    def __init__(self, options, cluster, backend, work):
        self.options, self.cluster, self.backend, self.repository = options, cluster, backend, work / "backups"
        kinds = [GROUP, PERSON] * 4 + [LIVE_ROOM, PERSON]
        self.chats = [Chat(f"chat{n}", kinds[n % len(kinds)]) for n in range(options.chats)]
        self.users = [user for chat in self.chats for user in chat.users]
        self.samples, self.events, self.errors, self.rounds = [], {"restart": [], "backup": []}, [], 0
        self.start = time.monotonic()

    def elapsed(self):
        return time.monotonic() - self.start

    async def every(self, seconds):
        while self.elapsed() + seconds <= self.options.seconds:
            await asyncio.sleep(seconds)
            yield

    async def attempt(self, function, *args):
        """Returns whether the call succeeded. Unless a node was restarting, a failure fails the run at its end."""
        restarts = self.cluster.restarts
        try:
            await asyncio.to_thread(function, *args)
            return True
        except Failure as error:
            if not self.cluster.was_disrupted_since(restarts):
                print(f"soak: after {self.elapsed():.0f} s: {error}")
                self.errors.append(error)
            return False

    async def sample(self):
        with (self.options.out / "samples.csv").open("w", buffering=1) as file:
            async for _ in self.every(min(10, self.options.seconds / 20)):
                times = sorted(latency for user in self.users for latency in user.latencies)
                for user in self.users:
                    user.latencies.clear()
                p99 = round(1000 * times[len(times) * 99 // 100], 1) if times else math.nan
                sample = {"seconds": round(self.elapsed(), 1), "acks": len(times), "p99": p99}
                for node in self.cluster.nodes:
                    sample.update(node.usage())
                csv.writer(file).writerows([sample.values()] if self.samples else [sample, sample.values()])
                self.samples.append(sample)
                # A collection that scans the record of all messages would look like growing latency.
                gc.collect()
                gc.freeze()

    async def read_back(self):
        async for _ in self.every(20 / len(self.chats)):
            self.chats.append(self.chats.pop(0))
            await self.chats[0].read_back(random.choice(self.cluster.nodes))

    async def use_features(self):
        features, rounds, number = [name for name in FEATURES if name not in self.options.without], [], 0
        async for _ in self.every(2):
            number += 1
            rounds.append(Round(self.cluster.nodes[number % 3], number))
            self.rounds += await self.attempt(rounds[-1].run, features)
            # The newest rounds stay until their push notifications have been sent.
            while len(rounds) > 5 and await self.attempt(rounds[0].erase):
                rounds.pop(0)

    async def operate(self):
        cycle, http = min(CYCLE_SECONDS, self.options.seconds), f"--http={self.cluster.nodes[0].http}"
        for start in range(0, self.options.seconds - cycle + 1, cycle):
            # These clients use the binary protocol.
            bench = ["--token-auth", "--pairs=10", "--rate=20", "--warmup=0", f"--seconds={cycle // 10}", "--verify"]
            await self.attempt(self.cluster.run, "bench", http, *bench)
            await asyncio.sleep(start + 0.25 * cycle - self.elapsed())
            self.events["backup"].append(self.elapsed())
            await self.attempt(self.cluster.run, "backup", http, "--keep=2", self.repository)
            await asyncio.sleep(start + 0.6 * cycle - self.elapsed())
            self.events["restart"].append(self.elapsed())
            await asyncio.to_thread(self.cluster.restart_next)
            await asyncio.sleep(start + cycle - self.elapsed())
            print(f"soak: {self.samples[-1]}")

    async def count_violations(self):
        """Waits for the messages in flight, and returns the number of violations of each kind."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while True:
            await asyncio.sleep(2)
            counts = collections.Counter()
            for chat in self.chats:
                await chat.read_back(self.cluster.nodes[0])
                counts.update(chat.violations(self.backend))
            if not any(counts.values()) or time.monotonic() > deadline:
                return counts

    async def run_load(self):
        # Requests that wait during a restart must not use up the threads.
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(32))
        self.cluster.nodes[0].call("/retention", {"all": True, "max_age_seconds": RETENTION_SECONDS})
        for group in filter(None, (chat.group for chat in self.chats)):
            self.cluster.nodes[0].call("/channel", group)

        async def drive():
            messages = write_messages(self.users, self.options.rate, self.options.seconds)
            await asyncio.gather(messages, self.sample(), self.read_back(), self.use_features(), self.operate())
            return await self.count_violations()

        # The task of a user ends only with an exception.
        tasks = map(asyncio.create_task, [drive(), *(user.run(self.cluster.nodes) for user in self.users)])
        done, _ = await asyncio.wait(list(tasks), return_when=asyncio.FIRST_COMPLETED)
        return done.pop().result()

    def run(self):
        """Runs the test, prints its results, and returns the reasons why it failed."""
        violations = {**asyncio.run(self.run_load()), "failed requests": len(self.errors)}
        totals = {"acknowledged messages": sum(len(chat.acked) for chat in self.chats), "feature rounds": self.rounds}
        totals.update({f"{name}s": len(times) for name, times in self.events.items()})
        count = fetch(f"http://{self.cluster.nodes[0].http}/plugins/wk.plugin.example/count")
        totals["messages at one plugin"] = json.loads(count)["stored"]
        if "notifications" not in self.options.without:
            totals["push notifications"] = self.backend.notifications
        if self.options.seconds >= 2 * RETENTION_SECONDS:
            totals["pruned messages"] = self.cluster.nodes[0].counter("wukongim_messages_pruned_total")
        for counts in (totals, violations):
            print("soak:", ", ".join(f"{count} {name}" for name, count in counts.items()))
        reasons = [f"{count} {name}" for name, count in violations.items() if count]
        reasons += [f"no {name}" for name, count in totals.items() if not count]
        reasons += [f"{name} keeps growing" for name in find_growth(self.samples)]
        self.cluster.run("verify", self.repository)
        for node in self.cluster.nodes:
            node.stop(kill=True)
            self.cluster.run("check-data", node.data)
        return reasons


def parse_options():
    def path(text):
        return Path(text).resolve()

    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("binary", type=path, help="the server")
    parser.add_argument("--seconds", type=int, default=3600, help="duration of the load")
    parser.add_argument("--rate", type=int, default=100, help="messages per second")
    parser.add_argument("--chats", type=int, default=100, help="number of groups, pairs and live rooms")
    parser.add_argument("--memory", type=int, default=512, help="limit per node in MiB; 0 for none")
    parser.add_argument("--without", nargs="+", choices=FEATURES, default=[], help="features to leave unused")
    parser.add_argument("--out", type=path, default="target/soak", help="directory for plots, samples and logs")
    parser.add_argument("--keep", action="store_true", help="also keep the data directories there")
    options = parser.parse_args()
    if options.seconds < 20 or options.rate < 1 or options.chats < 1:
        parser.error("--seconds must be at least 20, and --rate and --chats at least 1")
    if not importlib.util.find_spec("matplotlib"):
        parser.error("the plots need matplotlib: install python3-matplotlib, or use `make soak`")
    return options


def main():
    options = parse_options()
    options.out.mkdir(parents=True, exist_ok=True)
    sys.stdout.reconfigure(line_buffering=True)
    # By default, another thread could delay an ack by 5 ms.
    sys.setswitchinterval(0.0005)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    backend = Backend()
    threading.Thread(target=backend.serve_forever, daemon=True).start()
    with contextlib.ExitStack() as cleanup:
        if options.keep:
            work = Path(tempfile.mkdtemp(dir=options.out))
        else:
            work = Path(cleanup.enter_context(tempfile.TemporaryDirectory(dir=options.out)))
        soak = Soak(options, Cluster(cleanup, options, work, f"http://127.0.0.1:{backend.server_port}"), backend, work)
        limit = f"{options.memory} MiB each" if options.memory else "no memory limit"
        title = f"Three nodes with {limit}, {len(soak.users)} connections, {options.rate} messages per second"
        print(f"soak: {title}, for {options.seconds} s; results go to {options.out}")
        cleanup.callback(plot, soak.samples, soak.events, title, options.out / "soak.svg")
        if reasons := soak.run():
            raise Failure(", ".join(reasons))
    print("soak: passed")


try:
    main()
except Failure as failure:
    sys.exit(f"soak: FAILED: {failure}")
