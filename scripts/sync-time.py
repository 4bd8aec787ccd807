#!/usr/bin/env python3
"""Measures how fast a cluster copies idle channels, and how much that delays messages (docs/reference/benchmarks.md).

Usage: scripts/sync-time.py catch-up|move|resize SERVER_BINARY [CHANNELS]

    catch-up  One of three nodes is stopped during the writing, and then returns.
    move      A fourth node takes over all replicas of one of three nodes.
    resize    A cluster of one node grows to three and to five, and shrinks to three.

The script writes one message to each of CHANNELS (default: 100,000) channels, and waits until they are idle. It sends
200 messages per second to other channels before, during and after each change. It fails if a change more than doubles
the P99 latency of these messages, or if a catch-up or a move takes more than half as long as the writing.
"""

import asyncio
import json
import mmap
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

WRITERS = 64
LOAD_SENDERS = 10
LOAD_INTERVAL = 0.05
IDLE_SECONDS = 15
BASELINE_SECONDS = 10
JOIN_SECONDS = 5
TIMEOUT_SECONDS = 1200


def free_address():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return f"127.0.0.1:{listener.getsockname()[1]}"


class Node:
    def __init__(self, node_id, directory):
        self.id, self.data, self.process = node_id, f"{directory}/{node_id}", None
        self.http, self.peer = free_address(), free_address()

    def start(self, nodes=(), join=None):
        """Starts the node as one of the bootstrap `nodes`, or as a new node that asks the node `join`."""
        env = {"WK_DEMO_ON": "false", "WK_MANAGER_ON": "false", "WK_CLUSTER_SECRET": "a secret of this benchmark"}
        args = ["run", "--node-id", str(self.id), "--data-dir", self.data, "--http-addr", self.http]
        args += ["--peer-listen", self.peer, "--tcp-addr", "127.0.0.1:0", "--ws-addr", "127.0.0.1:0", "--shards", "1"]
        if join:
            args += ["--join", join.peer]
        else:
            env["WK_CLUSTER_INITNODES"] = " ".join(f"{node.id}@{node.peer}" for node in nodes)
            env["WK_CLUSTER_AUTOINIT"] = str(len(nodes) == 1).lower()
        with open(f"{self.data}.log", "ab") as log:
            self.process = subprocess.Popen([sys.argv[2], *args], env=env, stdout=log, stderr=log)

    async def cluster_command(self, *args):
        command = [sys.argv[2], "cluster", *map(str, args), "--http", self.http]
        process = await asyncio.create_subprocess_exec(*command, stdout=subprocess.DEVNULL)
        if await process.wait():
            sys.exit(f"failed: {' '.join(command)}")

    def memory_mib(self):
        """Returns the resident memory of the process, or 0 if it does not run."""
        if not self.process or self.process.poll() is not None:
            return 0
        return int(Path(f"/proc/{self.process.pid}/statm").read_text().split()[1]) * mmap.PAGESIZE >> 20

    def stop(self):
        if self.process:
            self.process.terminate()
            self.process.wait()

    async def connect(self):
        return await asyncio.open_connection(*self.http.split(":"))


async def post(connection, path, body):
    """Returns the JSON response, or an empty object if the status is not 200."""
    (reader, writer), text = connection, json.dumps(body)
    writer.write(f"POST {path} HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: {len(text)}\r\n\r\n{text}".encode())
    head = (await reader.readuntil(b"\r\n\r\n")).lower()
    response = await reader.readexactly(int(head.split(b"content-length:")[1].split()[0]))
    return json.loads(response) if head.split()[1] == b"200" else {}


async def send(connection, channel):
    message = {"from_uid": "ann", "channel_id": channel, "channel_type": 2, "payload": "eHh4" * 64}
    while not (await post(connection, "/message/send", message)).get("message_seq"):
        await asyncio.sleep(0.1)


async def wait_for_size(node, size):
    """Waits until the cluster has `size` nodes, is healthy and has no change left."""
    await node.cluster_command("status", "--wait", "--nodes", size, "--timeout", f"{TIMEOUT_SECONDS}s")


async def write_channels(node, numbers):
    connection = await node.connect()
    for number in numbers:
        await send(connection, f"idle{number}")


async def p99_during(node, awaitable):
    """Sends a moderate load until `awaitable` completes. Returns the P99 latency in milliseconds."""
    task, latencies, began = asyncio.ensure_future(awaitable), [], time.monotonic()

    async def sender(number):
        connection = await node.connect()
        # The schedule is fixed, so a slow response neither shifts the later messages nor hides their delay.
        due = began + LOAD_INTERVAL * number / LOAD_SENDERS
        while not task.done() or not latencies:
            delay = max(0, time.monotonic() - due)
            await asyncio.sleep(due - time.monotonic())
            start = time.monotonic()
            await send(connection, f"busy{number}")
            latencies.append(delay + time.monotonic() - start)
            due += LOAD_INTERVAL

    await asyncio.gather(task, *map(sender, range(LOAD_SENDERS)))
    return 1000 * sorted(latencies)[len(latencies) * 99 // 100]


async def start_cluster(nodes):
    for node in nodes:
        node.start(nodes)
    await wait_for_size(nodes[0], len(nodes))


async def write_idle_channels(nodes, channels):
    """Returns the duration of the writing in seconds."""
    start, numbers = time.monotonic(), iter(range(channels))
    await asyncio.gather(*(write_channels(nodes[i % len(nodes)], numbers) for i in range(WRITERS)))
    seconds = time.monotonic() - start
    print(f"{channels} channels were written in {seconds:.1f} s", flush=True)
    await asyncio.sleep(IDLE_SECONDS)
    return seconds


async def measure_change(name, nodes, change):
    """Runs the coroutine `change` under load. Returns its duration in seconds, and whether it at most doubled P99."""
    memory_before = [node.memory_mib() for node in nodes]
    memory_peak = memory_before

    async def sample_memory():
        nonlocal memory_peak
        while True:
            memory_peak = [max(peak, node.memory_mib()) for peak, node in zip(memory_peak, nodes)]
            await asyncio.sleep(0.5)

    before = await p99_during(nodes[0], asyncio.sleep(BASELINE_SECONDS))
    start, sampler = time.monotonic(), asyncio.ensure_future(sample_memory())
    during = await p99_during(nodes[0], change)
    seconds = time.monotonic() - start
    sampler.cancel()
    after = await p99_during(nodes[0], asyncio.sleep(BASELINE_SECONDS))
    print(f"{name}: {seconds:.1f} s; P99 {before:.1f} ms before, {during:.1f} ms during, {after:.1f} ms after")
    print(f"    MiB of memory per node: {memory_before} before, at most {memory_peak} during", flush=True)
    # More replicas raise the latency permanently, which is no cost of the change.
    had_one_node = sum(mib > 0 for mib in memory_before) == 1
    return seconds, during <= 2 * (after if had_one_node else before)


async def catch_up(nodes, channels):
    async def restart():
        nodes[2].start(nodes[:3])
        await wait_for_size(nodes[0], 3)

    await start_cluster(nodes[:3])
    nodes[2].stop()
    write_seconds = await write_idle_channels(nodes[:2], channels)
    seconds, is_latency_ok = await measure_change("catch-up", nodes[:3], restart())
    return 2 * seconds <= write_seconds and is_latency_ok


async def move(nodes, channels):
    async def resume():
        await nodes[0].cluster_command("remove", 3)
        await nodes[0].cluster_command("resume")
        await wait_for_size(nodes[0], 3)

    await start_cluster(nodes[:3])
    write_seconds = await write_idle_channels(nodes[:3], channels)
    await nodes[0].cluster_command("pause")
    nodes[3].start(join=nodes[0])
    await asyncio.sleep(JOIN_SECONDS)
    seconds, is_latency_ok = await measure_change("move", nodes[:4], resume())
    return 2 * seconds <= write_seconds and is_latency_ok


async def resize(nodes, channels):
    async def grow(old_size, size):
        for node in nodes[old_size:size]:
            node.start(join=nodes[0])
        await wait_for_size(nodes[0], size)

    async def shrink():
        await nodes[0].cluster_command("remove", 4, 5)
        await wait_for_size(nodes[0], 3)

    await start_cluster(nodes[:1])
    await write_idle_channels(nodes[:1], channels)
    changes = {"1 to 3": grow(1, 3), "3 to 5": grow(3, 5), "5 to 3": shrink()}
    return all([(await measure_change(name, nodes, change))[1] for name, change in changes.items()])


def main():
    scenarios = {"catch-up": catch_up, "move": move, "resize": resize}
    if len(sys.argv) not in (3, 4) or sys.argv[1] not in scenarios:
        sys.exit(__doc__)
    with tempfile.TemporaryDirectory() as directory:
        nodes = [Node(node_id, directory) for node_id in range(1, 6)]
        try:
            passed = asyncio.run(scenarios[sys.argv[1]](nodes, int(sys.argv[3]) if len(sys.argv) == 4 else 100_000))
        finally:
            for node in nodes:
                node.stop()
    sys.exit(0 if passed else 1)


if __name__ == "__main__":
    main()
