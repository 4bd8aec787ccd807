#!/usr/bin/env python3
"""Writes the fixtures of tests/e2e/old_data.rs with a given server binary. See tests/fixtures/README.md.

Usage: scripts/make-fixtures.py SERVER_BINARY OUTPUT_DIR [--only-streams]

Needs Linux with user namespaces (`unshare`). OUTPUT_DIR must not exist, except with --only-streams, which adds
streams.tar.gz to an existing set.
"""

import base64
import contextlib
import gzip
import json
import os
import socket
import subprocess
import sys
import tarfile
import tempfile
import time
import urllib.error
import urllib.request
from pathlib import Path

HOST_NAME = "fixture"
TIMEOUT_SECONDS = 60
TEAM = {"channel_id": "team", "channel_type": 2}
NEWS = {"channel_id": "news", "channel_type": 2}
TO_BOB = {"channel_id": "bob", "channel_type": 1}
SEARCH = "/plugins/wk.plugin.search/usersearch"
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))
ENV = {"WK_CLUSTER_SECRET": "the secret of the fixtures"}


def free_addresses(count):
    with contextlib.ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [f"127.0.0.1:{listener.getsockname()[1]}" for listener in sockets]


def wait_until(description, condition):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"timed out waiting for {description}")
        time.sleep(0.05)


class Deployment:
    """One standalone node or a cluster, with the data directories `node1`, `node2`, ... in `folder`."""

    def __init__(self, binary, folder, size):
        self.binary, self.folder, self.size, self.processes = binary, folder, size, []
        folder.mkdir(exist_ok=True)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.kill()

    def start(self, webhook=True):
        """Starts all nodes on new ports. Nothing listens at the webhook's address, so its events stay pending."""
        addresses = free_addresses(4 * self.size + 1)
        tcp, ws, http, peers = (addresses[kind:-1:4] for kind in range(4))
        ready_files = [self.folder.with_name(f"ready{index}") for index in range(self.size)]
        for index, ready_file in enumerate(ready_files):
            ready_file.unlink(missing_ok=True)
            args = [
                "run", f"--data-dir=node{index + 1}", f"--ready-file={ready_file}", f"--tcp-addr={tcp[index]}",
                f"--ws-addr={ws[index]}", f"--http-addr={http[index]}", "--external-ip=127.0.0.1", "--shards=2",
                "--demo-on=false", "--manager-on=false", "--token-auth", "--search", "--log=error",
            ]
            if webhook:
                args += [f"--webhook-http-addr=http://{addresses[-1]}/hook", "--webhook-stream-event"]
            if self.size > 1:
                args += [f"--node-id={index + 1}", f"--peer-listen={peers[index]}"]
                args += [f"--peer={n + 1}@{peer}" for n, peer in enumerate(peers)]
            env = ENV if self.size > 1 else {}
            process = subprocess.Popen([self.binary, *args], cwd=self.folder, env=env, stdout=subprocess.DEVNULL)
            self.processes.append(process)
        self.http = http[0]
        wait_until("the nodes to start", lambda: all(file.exists() for file in ready_files))
        if self.size > 1:
            wait_until("a healthy cluster", lambda: self.call("/cluster/status")["healthy"])

    def stop(self):
        for process in self.processes:
            process.terminate()
        for process in self.processes:
            assert process.wait(TIMEOUT_SECONDS) == 0, "a node did not shut down cleanly"
        self.processes = []

    def kill(self):
        for process in self.processes:
            process.kill()
        for process in self.processes:
            process.wait()
        self.processes = []

    def run(self, *args):
        subprocess.run([self.binary, *args], cwd=self.folder, env={}, check=True)

    def call(self, path, body=None):
        """Sends a POST, or a GET if there is no body, and returns the JSON response."""
        data = None if body is None else json.dumps(body).encode()
        try:
            with HTTP.open(f"http://{self.http}{path}", data, TIMEOUT_SECONDS) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            sys.exit(f"{path} {body}: {error.code} {error.read().decode()}")


class Writer:
    """Writes the data set, and records the tokens, acks and pending webhook events that the test will check."""

    def __init__(self, deployment):
        self.call = deployment.call
        webhooks = {"msg.notify": [], "msg.offline": [], "msg.stream": []}
        self.expected = {"logins": [], "sends": [], "webhooks": webhooks}

    def set_token(self, uid, device_flag, device_level):
        body = {"uid": uid, "token": f"token-of-{uid}", "device_flag": device_flag, "device_level": device_level}
        self.call("/user/token", body)
        self.expected["logins"].append(body)

    def send(self, channel, msg_no, from_uid="ann", retained=True, **extra):
        """Sends a message. Use `retained=False` for one that will be deleted."""
        payload = base64.b64encode(json.dumps({"type": 1, "content": f"hello {msg_no}"}).encode()).decode()
        body = {**channel, "from_uid": from_uid, "client_msg_no": msg_no, "payload": payload, **extra}
        response = self.call("/message/send", body)
        assert response["reason"] == 1, response
        if retained:
            ack = {field: response["data"][field] for field in ("message_id", "message_seq")}
            self.expected["sends"].append({"body": body, "ack": ack})

    def send_pending(self, channel, msg_no, **extra):
        """Sends a message while the webhook is configured and down."""
        self.send(channel, msg_no, **extra)
        for event in ("msg.notify", "msg.offline"):
            self.expected["webhooks"][event].append(msg_no)

    def write_without_webhook(self):
        """Retention does not delete messages with pending webhook events, so it runs in this phase."""
        self.set_token("ann", 0, 1)
        self.set_token("bob", 1, 0)
        self.call("/user/systemuids_add", {"uids": ["notices"]})
        self.call("/plugin/bind", {"plugin_no": "wk.plugin.example", "uid": "robot"})
        self.call("/channel", {**TEAM, "large": 1, "subscribers": ["ann", "bob", "carol", "dave", "eve"]})
        self.call("/channel/blacklist_add", {**TEAM, "uids": ["eve"]})
        self.call("/channel/whitelist_add", {**TEAM, "uids": ["ann", "bob", "carol"]})
        self.call("/channel", {**NEWS, "subscribers": ["ann", "bob"]})
        for n in range(1, 6):
            self.send(NEWS, f"news-{n}", retained=n > 2)
            self.send(TEAM, f"team-{n}", retained=n not in (2, 4))
        self.call("/retention", {**NEWS, "max_count": 3})

        def is_rule_enforced():
            self.call("/retention/run", {})
            return len(self.call("/channel/messagesync", history("bob", NEWS)[1])["messages"]) == 3

        wait_until("retention", is_rule_enforced)
        self.call("/message/delete", {**TEAM, "message_seqs": [2]})

    def write_round(self, name):
        """Writes one message of each kind."""
        self.send_pending(TO_BOB, f"{name}-person", header={"red_dot": 1}, topic="greetings")
        self.send_pending(TEAM, f"{name}-group", header={"red_dot": 1})
        self.send_pending(TEAM, f"{name}-audience", subscribers=["carol"])
        self.send_pending(TO_BOB, f"{name}-command", header={"sync_once": 1})
        self.send_pending(TEAM, f"{name}-stream", is_stream=1)
        events = [("delta", {"kind": "text", "delta": text}) for text in ("streamed ", name)] + [("close", {})]
        for n, (kind, payload) in enumerate(events):
            event = {"event_id": f"e{n}", "event_type": f"stream.{kind}", "payload": payload}
            self.call("/message/event", {**TEAM, "from_uid": "ann", "client_msg_no": f"{name}-stream", **event})
        self.expected["webhooks"]["msg.stream"].append(f"{name}-stream")

    def write_all(self, deployment):
        """Each restart flushes the WAL to SST files. Later writes exist only in the WAL."""
        deployment.start(webhook=False)
        self.write_without_webhook()
        deployment.stop()
        deployment.start()
        self.write_round("sst")
        self.call("/conversations/clearUnread", {"uid": "bob", **TEAM})
        deployment.stop()
        deployment.start()
        self.call("/message/delete", {**TEAM, "message_seqs": [4]})
        self.call("/channel/subscriber_remove", {**TEAM, "subscribers": ["dave"]})
        self.call("/conversations/setUnread", {"uid": "bob", **NEWS, "unread": 1})
        self.write_round("wal")

    def write_last(self):
        """Runs just before kill -9, so that recovery finds a dirty channel and an unapplied slot log entry."""
        self.send_pending(TEAM, "last", from_uid="bob")
        self.set_token("carol", 2, 0)


def history(uid, channel):
    page = {"start_message_seq": 1, "limit": 100, "pull_mode": 1, "event_summary_mode": "full"}
    return "/channel/messagesync", {"login_uid": uid, **channel, **page}


def record_reads(deployment):
    """Returns requests with their responses. No response may depend on the time, a port or a leader."""
    team = "channel_id=team&channel_type=2"
    search = {"uid": "bob", "keyword": "hello", "limit": 100}
    requests = [
        *(history(uid, TEAM) for uid in ("bob", "carol")),
        history("bob", NEWS),
        history("ann", TO_BOB),
        *(("/conversation/sync", {"uid": uid, "msg_count": 1}) for uid in ("ann", "bob", "carol", "dave")),
        *(("/message/eventsync", {**TEAM, "client_msg_no": f"{name}-stream"}) for name in ("sst", "wal")),
        ("/message/sync", {"uid": "bob", "limit": 100}),
        *((f"/channel/{route}?{team}", None) for route in ("info", "subscribers", "blacklist", "whitelist")),
        (f"/channel/max_message_seq?{team}", None),
        (f"/message/byclientmsgno?{team}&client_msg_no=team-3", None),
        (f"/user/membership?uid=bob&{team}", None),
        ("/user/devices?uid=ann", None),
        ("/user/systemuids", None),
        ("/plugin/bind", None),
        ("/retention?channel_id=news&channel_type=2", None),
        (SEARCH, search),
        (SEARCH, {**search, "keyword": "streamed"}),
    ]
    # The search index is updated asynchronously.
    time.sleep(5)
    wait_until("the search index", lambda: not deployment.call(SEARCH, search)["rebuilding"])
    reads = [{"path": path, "body": body, "response": deployment.call(path, body)} for path, body in requests]
    for read in reads:
        if read["path"].startswith("/retention"):
            read["response"] = {"rules": read["response"]["rules"]}
    return reads


def finish(binary, folder, size, expected, output):
    """Records the responses of a server that runs on a copy of `folder`, and writes the archive."""
    for log in folder.glob("node*/db/LOG*"):
        log.unlink()
    copy = folder.with_name(f"{folder.name}-copy")
    subprocess.run(["cp", "-a", folder, copy], check=True)
    with Deployment(binary, copy, size) as deployment:
        if (copy / "repository").exists():
            deployment.run("restore", "repository", "--data-dir=node1", "--seq-skip=0")
        deployment.start()
        expected = {**expected, "reads": record_reads(deployment)}
    (folder / "expected.json").write_text(json.dumps(expected, indent=1) + "\n")
    write_archive(binary, folder, output)


def write_archive(binary, folder, output):
    def anonymize(info):
        info.uid, info.gid, info.uname, info.gname, info.mtime = 0, 0, "", "", 0
        return info

    for file in folder.rglob("*"):
        for path in (folder.parent, binary.parent):
            assert not file.is_file() or bytes(path) not in file.read_bytes(), f"{file} contains the path {path}"
    with gzip.GzipFile(output / f"{folder.name}.tar.gz", "xb", mtime=0) as compressed:
        with tarfile.open(fileobj=compressed, mode="w", format=tarfile.USTAR_FORMAT) as archive:
            for entry in sorted(folder.iterdir()):
                archive.add(entry, entry.name, filter=anonymize)


def write_streams(binary, folder, output):
    """Writes streams in every state. The text of each stream is its client_msg_no followed by " text"."""
    with Deployment(binary, folder, 1) as deployment:
        deployment.start(webhook=False)
        deployment.call("/channel", {**TEAM, "subscribers": ["ann", "bob", "bot"]})

        def stream(msg_no, kinds, channel=TEAM, event_fields=None, **send_fields):
            message = {**channel, "from_uid": "bot", "client_msg_no": msg_no}
            sent = deployment.call("/message/send", {**message, "payload": "e30=", "is_stream": 1, **send_fields})
            if msg_no == "orphan":
                deployment.call("/message/delete", {**channel, "message_seqs": [sent["data"]["message_seq"]]})
            for kind in kinds:
                payload = {"kind": "text", "delta" if kind == "delta" else "text": f"{msg_no} text"}
                payload = {} if kind == "close" else payload
                event = {"event_id": kind, "event_type": f"stream.{kind}", "payload": payload}
                deployment.call("/message/event", {**message, **event, **(event_fields or {})})

        stream("closed", ["delta", "close"])
        stream("deltas", ["delta"])
        stream("private", ["snapshot"], event_fields={"visibility": "private"})
        stream("audience", ["snapshot"], subscribers=["ann"])
        # Newer servers reject the events of a deleted message.
        with contextlib.suppress(SystemExit):
            stream("orphan", ["delta", "close"])
        stream("person", ["snapshot"], channel=TO_BOB)
        deployment.stop()
        deployment.start(webhook=False)
        stream("snapshot", ["snapshot"])
    for log in folder.glob("node*/db/LOG*"):
        log.unlink()
    write_archive(binary, folder, output)


def main():
    only_streams = sys.argv[3:] == ["--only-streams"]
    if len(sys.argv) != 3 + only_streams:
        sys.exit(__doc__)
    if socket.gethostname() != HOST_NAME:
        # RocksDB stores the host name in every SST file, so run again in a namespace with a neutral one.
        unshare = ["unshare", "--map-root-user", "--uts", "sh", "-c", f'hostname {HOST_NAME} && exec "$@"', "sh"]
        os.execvp("unshare", [*unshare, sys.executable, *sys.argv])
    binary, output = (Path(arg).resolve() for arg in sys.argv[1:3])
    output.mkdir(parents=True, exist_ok=only_streams)
    with tempfile.TemporaryDirectory() as temp:
        write_streams(binary, Path(temp, "streams"), output)
        if only_streams:
            return
        for name, size in (("standalone", 1), ("cluster", 3)):
            folder, backup = Path(temp, name), Path(temp, "backup")
            with Deployment(binary, folder, size) as deployment:
                writer = Writer(deployment)
                writer.write_all(deployment)
                if size > 1:
                    deployment.run("backup", f"--http={deployment.http}", backup / "repository")
                    finish(binary, backup, 1, writer.expected, output)
                writer.write_last()
                deployment.kill()
            finish(binary, folder, size, writer.expected, output)


if __name__ == "__main__":
    main()
