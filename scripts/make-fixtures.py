#!/usr/bin/env python3
"""Writes the fixtures of tests/e2e/old_data.rs with a given server binary. See tests/fixtures/README.md.

Usage: scripts/make-fixtures.py SERVER_BINARY OUTPUT_DIR

Needs Linux with user namespaces (`unshare`). OUTPUT_DIR must not exist. If it is in tests/fixtures, the script also
marks the golden files as released.
"""

import base64
import contextlib
import gzip
import hmac
import json
import os
import shutil
import socket
import subprocess
import sys
import tarfile
import tempfile
import time
import urllib.error
import urllib.request
import zlib
from pathlib import Path

HOST_NAME = "fixture"
TIMEOUT_SECONDS = 60
TEAM = {"channel_id": "team", "channel_type": 2}
NEWS = {"channel_id": "news", "channel_type": 2}
TO_BOB = {"channel_id": "bob", "channel_type": 1}
CLUB = {"channel_id": "club", "channel_type": 2}
BANS = [
    {"channel_id": "spam", "channel_type": 2, "ban": 1},
    {"channel_id": "mallory", "channel_type": 1, "ban": 1},
    {"channel_id": "trudy", "channel_type": 1, "send_ban": 1},
]
SEARCH = "/plugins/wk.plugin.search/usersearch"
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))
ENV = {"WK_CLUSTER_SECRET": "the secret of the fixtures"}
JWT_SECRET = "the login secret of the fixtures, which protects nothing"
# The options for the chat features.
CHAT_OPTIONS = [
    "--read-receipts", f"--login-jwt-secret={JWT_SECRET}", "--gorush-url=http://127.0.0.1:9/api/push",
    "--webhook-focus-events=msg.notify,msg.offline,user.onlinestatus,msg.stream,msg.update",
]
# The nodes first run without a webhook, and adding one changes the shared settings.
WEBHOOK_REVISION = "--settings-revision=1"
NODES_MAX = 4
SLOTS = 64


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


def text_payload(text, **fields):
    return base64.b64encode(json.dumps({"type": 1, "content": text, **fields}).encode()).decode()


def sign_jwt(uid):
    """Returns a login token that is issued now and expires in the year 2100."""

    def encode(data):
        return base64.urlsafe_b64encode(data).rstrip(b"=")

    claims = {"sub": uid, "iat": int(time.time()), "exp": 4102444800}
    signed = b".".join(encode(json.dumps(part).encode()) for part in ({"alg": "HS256", "typ": "JWT"}, claims))
    return (signed + b"." + encode(hmac.digest(JWT_SECRET.encode(), signed, "sha256"))).decode()


class Deployment:
    """One standalone node or a cluster, with the data directories `node1`, `node2`, ... in `folder`."""

    def __init__(self, binary, folder, size, will_grow=False):
        """A standalone node has the default node ID, unless it `will_grow` into a cluster."""
        self.will_grow = will_grow
        self.binary, self.folder, self.size, self.processes = binary, folder, size, {}
        folder.mkdir(exist_ok=True)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.kill()

    def start(self, webhook=True, options=(), leaving=None):
        """Starts all nodes on new ports. Nothing listens at the webhook's address, so its events stay pending.

        `leaving` is the ID of a node that is being removed, and that therefore never becomes ready.
        """
        addresses, nodes = free_addresses(4 * NODES_MAX + 1), range(1, self.size + 1)
        self.addresses = {node: addresses[4 * node - 4:4 * node] for node in range(1, NODES_MAX + 1)}
        self.http = self.addresses[1][2]
        address = f"--webhook-http-addr=http://{addresses[-1]}/hook"
        self.webhook = [address, "--webhook-stream-event", WEBHOOK_REVISION] if webhook else []
        node_list = [f"--peer={node}@{self.peer_addr(node)}" for node in nodes if self.size > 1]
        for node in nodes:
            self.spawn(node, [*node_list, *options])
        wait_until("the nodes to start", lambda: all(self.ready_file(n).exists() for n in nodes if n != leaving))
        if self.size > 1:
            self.wait_until_stable()

    def spawn(self, node, cluster_options):
        """Starts one node. It is standalone if `cluster_options` is empty."""
        tcp, ws, http, peer = self.addresses[node]
        self.ready_file(node).unlink(missing_ok=True)
        args = [
            "run", f"--data-dir=node{node}", f"--ready-file={self.ready_file(node)}", f"--tcp-addr={tcp}",
            f"--ws-addr={ws}", f"--http-addr={http}", "--external-ip=127.0.0.1", "--shards=2", "--demo-on=false",
            "--manager-on=false", "--token-auth", "--search", "--log=error", *self.webhook, *cluster_options,
            *CHAT_OPTIONS,
        ]
        if cluster_options:
            args += [f"--peer-listen={peer}", f"--peer-addr={peer}"]
        if cluster_options or self.will_grow:
            args += [f"--node-id={node}"]
        env = ENV if cluster_options else {}
        process = subprocess.Popen([self.binary, *args], cwd=self.folder, env=env, stdout=subprocess.DEVNULL)
        self.processes[node] = process

    def peer_addr(self, node):
        return self.addresses[node][3]

    def ready_file(self, node):
        return self.folder.with_name(f"ready{node}")

    def join(self, *nodes):
        """Starts `nodes` with empty data directories, and waits until they are members."""
        for node in nodes:
            self.spawn(node, [f"--join={self.peer_addr(1)}"])
        self.size = len(self.processes)
        wait_until("the nodes to join", lambda: all(self.ready_file(node).exists() for node in nodes))
        self.wait_until_stable()

    def wait_until_stable(self):
        """Waits until the cluster is healthy, except for the changes that a pause postpones."""

        def is_stable():
            status = self.call("/cluster/status")
            if not status.get("paused"):
                return status["healthy"] and len(status["nodes"]) == self.size
            is_postponed = all(change["kind"] in ("balance", "queued_moves", "remove") for change in status["changes"])
            has_leader = status["cluster_slot"]["leader_id"] != 0
            return is_postponed and has_leader and not status["moves"] and status["slots_under_replicated"] == 0

        wait_until("a stable cluster", is_stable)

    def stop(self):
        for process in self.processes.values():
            process.terminate()
        for process in self.processes.values():
            assert process.wait(TIMEOUT_SECONDS) == 0, "a node did not shut down cleanly"
        self.processes = {}

    def kill(self):
        for process in self.processes.values():
            process.kill()
        for process in self.processes.values():
            process.wait()
        self.processes = {}

    def discard(self, node):
        """Kills a node and deletes its data directory."""
        process = self.processes.pop(node)
        process.kill()
        process.wait()
        shutil.rmtree(self.folder / f"node{node}")
        self.size = len(self.processes)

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
        webhooks = {"msg.notify": [], "msg.offline": [], "msg.stream": [], "msg.update": []}
        options = [*CHAT_OPTIONS, WEBHOOK_REVISION]
        self.expected = {"logins": [], "sends": [], "webhooks": webhooks, "options": options, "updates": []}

    def set_token(self, uid, device_flag, device_level):
        body = {"uid": uid, "token": f"token-of-{uid}", "device_flag": device_flag, "device_level": device_level}
        self.call("/user/token", body)
        self.expected["logins"].append(body)

    def send(self, channel, msg_no, from_uid="ann", retained=True, **extra):
        """Sends a message. Use `retained=False` for one that will be deleted."""
        payload = text_payload(f"hello {msg_no}")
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

    def update(self, channel, msg_no, text=None):
        """Sends a message, and then edits it to `text` or recalls it."""
        self.send(channel, msg_no)
        body = {**channel, "login_uid": "ann", "message_id": str(self.expected["sends"][-1]["ack"]["message_id"])}
        if text:
            body.update(expected_version="0", expected_content_epoch="0", request_id=msg_no, payload=text_payload(text))
        path = "/message/update" if text else "/message/recall"
        self.expected["updates"].append({"path": path, "body": body, "response": self.call(path, body)})
        self.expected["webhooks"]["msg.update"].append(msg_no)

    def write_user_state(self):
        """Writes a forced logout, an activated conversation and a bound command channel."""
        revoked = sign_jwt("dave")
        self.call("/user/device_quit", {"uid": "dave", "device_flag": -1})
        self.expected["jwts"] = {"uid": "dave", "revoked": revoked, "valid": sign_jwt("dave")}
        self.call("/conversations/activate", {"uid": "bob", **NEWS})
        self.call("/message/cmd/bind", {"uid": "bob", **TEAM})

    def write_attributes(self):
        """Writes profiles, a role, a block, a push device, conversation settings, a mention and a reaction."""
        self.call("/channel", {**CLUB, "subscribers": ["fay", "gus"]})
        self.call("/profile/set", {"login_uid": "fay", "name": "Fay"})
        self.call("/group/create", {"login_uid": "fay", "request_id": "chess", "uids": ["gus"], "name": "Chess"})
        self.call("/group/role", {**CLUB, "member_uid": "fay", "role": 1})
        self.call("/user/block", {"login_uid": "fay", "uids": ["eve"]})
        self.call("/notifications/register", {"uid": "hal", "device_id": "phone", "platform": "android", "token": "t"})
        self.call("/conversations/settings", {"uid": "gus", **CLUB, "notify": "mentions", "pinned": True})
        self.send(CLUB, "mention", "fay", header={"red_dot": 1}, payload=text_payload("hi", mention={"uids": ["gus"]}))
        message_id = str(self.expected["sends"][-1]["ack"]["message_id"])
        self.call("/message/react", {"login_uid": "gus", **CLUB, "message_id": message_id, "emoji": "+1"})

    def write_without_webhook(self):
        """Retention does not delete messages with pending webhook events, so it runs in this phase."""
        self.set_token("ann", 0, 1)
        self.set_token("bob", 1, 0)
        self.call("/user/systemuids_add", {"uids": ["notices"]})
        self.call("/plugin/bind", {"plugin_no": "wk.plugin.example", "uid": "robot"})
        self.call("/channel", {**TEAM, "large": 1, "subscribers": ["ann", "bob", "carol", "dave", "eve"]})
        self.call("/channel/blacklist_add", {**TEAM, "uids": ["eve"]})
        self.call("/channel/whitelist_add", {**TEAM, "uids": ["ann", "bob", "carol"]})
        for ban in BANS:
            self.call("/channel/info", ban)
        self.call("/channel", {**NEWS, "subscribers": ["ann", "bob"]})
        for n in range(1, 6):
            self.send(NEWS, f"news-{n}", retained=n > 2)
            self.send(TEAM, f"team-{n}", retained=n not in (2, 4))
        self.call("/retention", {**NEWS, "max_count": 3})

        def is_rule_enforced():
            self.call("/retention/run", {})
            return len(self.call("/channel/messagesync", history("bob", NEWS)[1])["messages"]) == 3

        wait_until("retention", is_rule_enforced)
        self.expected["feed_cursor"] = self.call(*feed(""))["next_update_cursor"]
        self.call("/message/delete", {**TEAM, "message_seqs": [2]})
        self.write_user_state()
        self.write_attributes()

    def write_round(self, name):
        """Writes one message of each kind."""
        self.update(TO_BOB, f"{name}-person-edited", "hello again")
        self.update(TEAM, f"{name}-edited", "hello again")
        self.update(TEAM, f"{name}-recalled")
        read_seq = self.expected["sends"][-1]["ack"]["message_seq"]
        self.call("/conversations/read", {"uid": "carol", **TEAM, "message_seq": read_seq})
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

    def write_sst(self, deployment):
        """Writes the older data and stops the nodes. The next start flushes the WAL to SST files."""
        deployment.start(webhook=False)
        self.write_without_webhook()
        deployment.stop()
        deployment.start()
        self.write_round("sst")
        self.call("/conversations/clearUnread", {"uid": "bob", **TEAM})
        deployment.stop()

    def write_wal(self, deployment, options=()):
        """Starts the nodes and writes the newer data, which exists only in the WAL."""
        deployment.start(options=options)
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


def feed(cursor):
    return "/channel/messageupdates", {"login_uid": "bob", **TEAM, "update_cursor": cursor}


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
        *(("/channel/info?channel_id={channel_id}&channel_type={channel_type}".format(**ban), None) for ban in BANS),
        (f"/channel/max_message_seq?{team}", None),
        (f"/message/byclientmsgno?{team}&client_msg_no=team-3", None),
        (f"/user/membership?uid=bob&{team}", None),
        ("/user/devices?uid=ann", None),
        ("/user/systemuids", None),
        ("/plugin/bind", None),
        ("/retention?channel_id=news&channel_type=2", None),
        ("/channel/receipts", {"login_uid": "ann", **TEAM, "message_seq": 1}),
        ("/conversation/list", {"uid": "bob"}),
        (SEARCH, search),
        (SEARCH, {**search, "keyword": "again"}),
        (SEARCH, {**search, "keyword": "streamed"}),
    ]
    # The search index is updated asynchronously.
    time.sleep(5)
    wait_until("the search index", lambda: not deployment.call(SEARCH, search)["rebuilding"])
    reads = [{"path": path, "body": body, "response": deployment.call(path, body)} for path, body in requests]
    for read in reads:
        if read["path"].startswith("/retention"):
            read["response"] = {"rules": read["response"]["rules"]}
        elif read["path"] == "/conversation/sync":
            for conversation in read["response"]:
                del conversation["version"], conversation["version_str"]
        elif read["path"] == "/conversation/list":
            read["response"] = {"conversations": read["response"]["conversations"]}
    # The other fields of these responses are cursors, which a restore changes.
    for path, body, field in (
        ("/profile/get", {"channels": [{"channel_id": "fay", "channel_type": 1}]}, "profiles"),
        ("/group/list", {"login_uid": "gus"}, "groups"),
        ("/group/members", CLUB, "members"),
        ("/user/blocked", {"login_uid": "fay"}, "uids"),
        ("/conversations/mentions", {"uid": "gus"}, "mentions"),
        ("/conversation/list", {"uid": "gus"}, "conversations"),
        (*history("gus", CLUB), "messages"),
    ):
        reads.append({"path": path, "body": body, "response": {field: deployment.call(path, body)[field]}})
        assert reads[-1]["response"][field], f"{path} returned nothing"
    return reads


def record_members(deployment, retired_requests):
    """Returns requests with the parts of their responses that come from the stored members and placements."""

    def pick(item, *fields):
        return {field: item[field] for field in fields}

    status = deployment.call("/cluster/status")
    members = pick(status, "cluster_id", "replication_factor", "paused")
    members["nodes"] = [pick(node, "id", "membership", "store_id") for node in status["nodes"]]
    members["cluster_slot"] = pick(status["cluster_slot"], "voters")
    slots = [pick(slot, "id", "replicas") for slot in deployment.call("/cluster/allslot")["data"]]
    for path, body in retired_requests:
        deployment.call(path, body)
    return [
        {"path": "/cluster/status", "body": None, "response": members},
        {"path": "/cluster/allslot", "body": None, "response": {"data": slots}},
        *({"path": path, "body": body, "response": {}} for path, body in retired_requests),
    ]


def finish(binary, folder, size, expected, output, retired_requests=(), leaving=None):
    """Records the responses of a server that runs on a copy of `folder`, and writes the archive.

    `retired_requests` are dry runs that succeed only if the cluster remembers a retired store.
    """
    for log in folder.glob("node*/db/LOG*"):
        log.unlink()
    copy = folder.with_name(f"{folder.name}-copy")
    subprocess.run(["cp", "-a", folder, copy], check=True)
    with Deployment(binary, copy, size) as deployment:
        if (copy / "repository").exists():
            deployment.run("restore", "repository", "--data-dir=node1", "--seq-skip=0")
        deployment.start(leaving=leaving)
        expected = {**expected, "reads": record_reads(deployment)}
        (path, body), updates = feed(expected.pop("feed_cursor")), expected.pop("updates")
        # A retry of an update changes nothing. Retries and cursors are valid only until a restore.
        if not (copy / "repository").exists():
            # The next cursor depends on the time until the updated messages are 30 s old.
            end = deployment.call(*feed(""))["next_update_cursor"]
            wait_until("the final cursor", lambda: deployment.call(path, body)["next_update_cursor"] == end)
            expected["reads"] += [*updates, {"path": path, "body": body, "response": deployment.call(path, body)}]
        if retired_requests:
            expected["member_reads"] = record_members(deployment, retired_requests)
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


def replace_disk(deployment, node):
    """Gives `node` an empty data directory, and returns the ID of its retired store."""

    def node_status():
        return deployment.call("/cluster/status")["nodes"][node - 1]

    store_id = node_status()["store_id"]
    deployment.discard(node)
    # The cluster rejects the request until each slot has a leader among the remaining nodes.
    wait_until("new leaders", lambda: (
        node_status()["state"] == "unreachable"
        and all(slot["leader_id"] not in (0, node) for slot in deployment.call("/cluster/status")["slots"])
    ))
    deployment.call("/cluster/replace", {"node_id": node})
    deployment.join(node)
    return store_id


def start_moves(deployment, keys, source, destination):
    """Starts to move the slots of the users and channels `keys`."""
    for slot in dict.fromkeys(zlib.crc32(key.encode()) % SLOTS for key in keys):
        deployment.call("/cluster/move", {"slot": slot, "from_node_id": source, "to_node_id": destination})


def kill_during_move(deployment):
    """Kills all nodes when a slot has added its new replica and still has its old one."""

    def is_moving():
        return any(move["stage"] in ("copying", "verifying") for move in deployment.call("/cluster/status")["moves"])

    wait_until("a move", is_moving)
    deployment.kill()
    for identity in deployment.folder.glob("node*/IDENTITY"):
        line = next(line for line in identity.read_text().splitlines() if line.startswith("topology "))
        slots = json.loads(line.removeprefix("topology "))["slots"]
        assert any(slot["moving_from"] for slot in slots), "the moves have finished before the kill; run again"


def write_changed_clusters(binary, temp, output):
    """Writes a cluster whose members have changed: `moving` during the removal of node 4, and `resized` after it."""
    moving, resized = temp / "moving", temp / "resized"
    with Deployment(binary, resized, 1, will_grow=True) as deployment:
        writer = Writer(deployment)
        writer.write_sst(deployment)
        subprocess.run([binary, "init", "--data-dir=node1"], cwd=resized, env={}, stdout=subprocess.DEVNULL, check=True)
        # Any cluster option adds the secret, which makes the node a cluster of one.
        deployment.start(options=["--replicas=3"])
        deployment.join(2, 3)
        retired = [("/cluster/replace", {"node_id": 2, "store_id": replace_disk(deployment, 2), "dry_run": True})]
        # Each move stores the whole topology several times. The pause limits node 4 to a few slots.
        deployment.call("/cluster/pause", {})
        deployment.join(4)
        start_moves(deployment, ["ann", "bob", "news", "team"], 3, 4)
        deployment.wait_until_stable()
        deployment.stop()
        # With fast syncs, the moves would finish before the kill.
        writer.write_wal(deployment, ["--test-sync-delay-ms=100"])
        deployment.call("/cluster/remove", {"node_ids": [4]})
        start_moves(deployment, ["bob", "news", "team"], 4, 3)
        kill_during_move(deployment)
        shutil.copytree(resized, moving)
        finish(binary, moving, 4, writer.expected, output, retired, leaving=4)

        deployment.start(leaving=4)
        deployment.call("/cluster/resume", {})
        assert deployment.processes[4].wait(TIMEOUT_SECONDS) == 1, "the removed node must exit with an error"
        deployment.discard(4)
        deployment.wait_until_stable()
        writer.write_last()
    retired.append(("/cluster/remove", {"node_ids": [4], "dry_run": True}))
    finish(binary, resized, 3, writer.expected, output, retired)


def main():
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    if socket.gethostname() != HOST_NAME:
        # RocksDB stores the host name in every SST file, so run again in a namespace with a neutral one.
        unshare = ["unshare", "--map-root-user", "--uts", "sh", "-c", f'hostname {HOST_NAME} && exec "$@"', "sh"]
        os.execvp("unshare", [*unshare, sys.executable, *sys.argv])
    binary, output = (Path(arg).resolve() for arg in sys.argv[1:3])
    output.mkdir(parents=True)
    with tempfile.TemporaryDirectory() as temp:
        for name, size in (("standalone", 1), ("cluster", 3)):
            folder, backup = Path(temp, name), Path(temp, "backup")
            with Deployment(binary, folder, size) as deployment:
                writer = Writer(deployment)
                writer.write_sst(deployment)
                writer.write_wal(deployment)
                if size > 1:
                    deployment.run("backup", f"--http={deployment.http}", backup / "repository")
                    finish(binary, backup, 1, writer.expected, output)
                writer.write_last()
                deployment.kill()
            finish(binary, folder, size, writer.expected, output)
        write_changed_clusters(binary, Path(temp), output)
    for level in output.parent.glob("golden/level-*"):
        if not (level / "RELEASED").exists():
            (level / "RELEASED").write_text(f"{output.name}\n")


if __name__ == "__main__":
    main()
