#!/usr/bin/env python3
"""Measures how much matches in another user's channel add to the cost of a search (docs/reference/benchmarks.md).

Usage: scripts/search-cost.py SERVER_BINARY [FOREIGN_MESSAGES]

Two users search for a word with 20 matches: one in a small group, and one in a group of 5,000 messages. The script then
writes FOREIGN_MESSAGES (default: 300,000) matches to a third group, and repeats the searches. It fails if a search then
takes more than three times as long.
"""

import http.client
import json
import os
import random
import socket
import statistics
import subprocess
import sys
import tempfile
import time

RATIO_MAX = 3
MATCHES = 20
WINDOW = 200
QUERIES = [(uid, text) for uid in ("small", "large") for text in ("meeting", "北京")]
RANDOM = random.Random(1)
WORDS = ["".join(RANDOM.choices("abcdefghijklmnopqrstuvwxyz", k=RANDOM.randint(3, 8))) for _ in range(5000)]


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


def call(path, body=None):
    api = http.client.HTTPConnection("127.0.0.1", HTTP_PORT, timeout=60)
    api.request("GET" if body is None else "POST", path, body and json.dumps(body))
    response = api.getresponse()
    if response.status != 200:
        raise OSError(f"{path}: status {response.status}: {response.read()}")
    return json.load(response)


def wait_until_indexed(count):
    for _ in range(18000):
        try:
            status = call("/search/status")
            if status["messages"] == count and not status["rebuilding"]:
                return status
        except OSError:
            pass
        time.sleep(0.1)
    sys.exit(f"the index did not reach {count} messages within 30 minutes")


def send(group, count, prefix):
    """Sends `count` messages over JSON-RPC. Each has the `prefix` and six random words."""
    def request(number, method, **params):
        return json.dumps({"jsonrpc": "2.0", "id": str(number), "method": method, "params": params}).encode()

    with socket.create_connection(("127.0.0.1", TCP_PORT), 60) as connection:
        connection.sendall(request("login", "connect", uid="writer", token="token"))
        connection.recv(4096)
        for first in range(0, count, WINDOW):
            numbers = range(first, min(count, first + WINDOW))
            payloads = ({"type": 1, "content": " ".join([prefix, *RANDOM.choices(WORDS, k=6)])} for _ in numbers)
            connection.sendall(b"".join(
                request(n, "send", channelId=group, channelType=2, payload=p) for n, p in zip(numbers, payloads)))
            acks = b""
            while acks.count(b'"result"') < len(numbers):
                data = connection.recv(1 << 16)
                acks += data
                if not data or b'"error"' in acks:
                    sys.exit(f"a send failed: {acks[-300:]}")


def median_ms(uid, text):
    samples = []
    for _ in range(51):
        start = time.perf_counter()
        total = call("/plugins/wk.plugin.search/usersearch", {"uid": uid, "keyword": text})["total"]
        samples.append((time.perf_counter() - start) * 1000)
        if total != MATCHES:
            sys.exit(f"{uid} found {total} matches of {text} instead of {MATCHES}")
    return statistics.median(samples)


def cpu_seconds(pid):
    with open(f"/proc/{pid}/stat") as stat:
        return sum(map(int, stat.read().rpartition(")")[2].split()[11:13])) / os.sysconf("SC_CLK_TCK")


def measure(pid, foreign):
    wait_until_indexed(0)
    for group in ("small", "large", "foreign"):
        call("/channel", {"channel_id": group, "channel_type": 2, "subscribers": ["writer", group]})
    send("small", MATCHES, "meeting 在北京")
    send("large", MATCHES, "meeting 在北京")
    send("large", 5000 - MATCHES, "hello")
    wait_until_indexed(5000 + MATCHES)
    before = [median_ms(*query) for query in QUERIES]

    start, start_cpu = time.monotonic(), cpu_seconds(pid)
    send("foreign", foreign, "meeting 在北京")
    status = wait_until_indexed(5000 + MATCHES + foreign)
    print(f"{foreign} messages stored and indexed in {time.monotonic() - start:.1f} s, with "
          f"{(cpu_seconds(pid) - start_cpu) / foreign * 1e6:.0f} us of server CPU per message; "
          f"the index has {status['bytes'] // status['messages']} bytes per message")
    after = [median_ms(*query) for query in QUERIES]
    for (uid, text), alone, with_foreign in zip(QUERIES, before, after):
        print(f"{uid} group, {text}: {alone:.2f} ms, then {with_foreign:.2f} ms; ratio {with_foreign / alone:.2f}")
    return all(with_foreign <= RATIO_MAX * alone for alone, with_foreign in zip(before, after))


if len(sys.argv) not in (2, 3):
    sys.exit(__doc__)
HTTP_PORT, TCP_PORT = free_port(), free_port()
with tempfile.TemporaryDirectory() as data_dir:
    server = subprocess.Popen(
        [sys.argv[1], "run", "--data-dir", data_dir, "--search", "--http-addr", f"127.0.0.1:{HTTP_PORT}",
         "--tcp-addr", f"127.0.0.1:{TCP_PORT}", "--ws-addr", "127.0.0.1:0", "--manager-on=false", "--demo-on=false"],
        stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        passed = measure(server.pid, int(sys.argv[2]) if len(sys.argv) == 3 else 300_000)
    finally:
        server.terminate()
        server.wait()
sys.exit(0 if passed else f"a search took more than {RATIO_MAX} times as long")
