#!/usr/bin/env python3
"""Measures how fast a returning node catches up on idle channels (docs/reference/benchmarks.md).

Usage: scripts/catch-up-time.py SERVER_BINARY [CHANNELS]

The script starts three nodes, stops one, and writes one message to each of CHANNELS (default: 100,000) channels. When
the channels are idle, it starts the node again and waits until the cluster is healthy. It sends 200 messages per second
to other channels before and during the catch-up. It fails if the catch-up takes more than half as long as the writing,
or if it more than doubles the P99 latency of these messages.
"""

import asyncio
import json
import socket
import subprocess
import sys
import tempfile
import time

WRITERS = 64
LOAD_SENDERS = 10
LOAD_INTERVAL = 0.05
IDLE_SECONDS = 15
BASELINE_SECONDS = 10
TIMEOUT_SECONDS = 600


def free_address():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return f"127.0.0.1:{listener.getsockname()[1]}"


class Node:
    def __init__(self, node_id, directory):
        self.id, self.data, self.process = node_id, f"{directory}/{node_id}", None
        self.http, self.peer = free_address(), free_address()

    def start(self, nodes):
        env = {"WK_DEMO_ON": "false", "WK_MANAGER_ON": "false", "WK_CLUSTER_SECRET": "a secret of this benchmark"}
        env["WK_CLUSTER_INITNODES"] = " ".join(f"{node.id}@{node.peer}" for node in nodes)
        args = ["run", "--node-id", str(self.id), "--data-dir", self.data, "--http-addr", self.http]
        args += ["--peer-listen", self.peer, "--tcp-addr", "127.0.0.1:0", "--ws-addr", "127.0.0.1:0", "--shards", "1"]
        with open(f"{self.data}.log", "ab") as log:
            self.process = subprocess.Popen([sys.argv[1], *args], env=env, stdout=log, stderr=log)

    def stop(self):
        if self.process:
            self.process.terminate()
            self.process.wait()

    async def connect(self):
        return await asyncio.open_connection(*self.http.split(":"))


async def call(connection, path, body=None):
    """Returns the JSON response, or an empty object if the status is not 200."""
    (reader, writer), text = connection, json.dumps(body) if body else ""
    method = "POST" if body else "GET"
    writer.write(f"{method} {path} HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: {len(text)}\r\n\r\n{text}".encode())
    head = (await reader.readuntil(b"\r\n\r\n")).lower()
    response = await reader.readexactly(int(head.split(b"content-length:")[1].split()[0]))
    return json.loads(response) if head.split()[1] == b"200" else {}


async def send(connection, channel):
    message = {"from_uid": "ann", "channel_id": channel, "channel_type": 2, "payload": "eHh4" * 64}
    while not (await call(connection, "/message/send", message)).get("message_seq"):
        await asyncio.sleep(0.1)


async def wait_until_healthy(node):
    for _ in range(TIMEOUT_SECONDS * 5):
        try:
            connection = await node.connect()
            status = await call(connection, "/cluster/status")
            connection[1].close()
            if status.get("healthy"):
                return
        except (OSError, asyncio.IncompleteReadError):
            pass
        await asyncio.sleep(0.2)
    sys.exit(f"the cluster is not healthy after {TIMEOUT_SECONDS} s")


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


async def measure(nodes, channels):
    for node in nodes:
        node.start(nodes)
    await wait_until_healthy(nodes[0])
    nodes[2].stop()
    start, numbers = time.monotonic(), iter(range(channels))
    await asyncio.gather(*(write_channels(nodes[i % 2], numbers) for i in range(WRITERS)))
    write_seconds = time.monotonic() - start
    await asyncio.sleep(IDLE_SECONDS)
    p99_before = await p99_during(nodes[0], asyncio.sleep(BASELINE_SECONDS))
    start = time.monotonic()
    nodes[2].start(nodes)
    p99 = await p99_during(nodes[0], wait_until_healthy(nodes[0]))
    seconds = time.monotonic() - start
    print(f"{channels} channels were written in {write_seconds:.1f} s and caught up in {seconds:.1f} s")
    print(f"P99 was {p99_before:.1f} ms before and {p99:.1f} ms during the catch-up")
    return 2 * seconds <= write_seconds and p99 <= 2 * p99_before


def main():
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    with tempfile.TemporaryDirectory() as directory:
        nodes = [Node(node_id, directory) for node_id in (1, 2, 3)]
        try:
            passed = asyncio.run(measure(nodes, int(sys.argv[2]) if len(sys.argv) == 3 else 100_000))
        finally:
            for node in nodes:
                node.stop()
    sys.exit(0 if passed else 1)


if __name__ == "__main__":
    main()
