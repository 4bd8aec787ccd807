"""Connected users who chat at a fixed rate over JSON-RPC, and the record of every message."""

import asyncio
import base64
import contextlib
import http.server
import itertools
import json
import random
import time

from cluster import Failure, sign_jwt

PERSON, GROUP, LIVE_ROOM = 1, 2, 9
WORDS = [random.Random(n).randbytes(4).hex() for n in range(5000)]
# The mean time after which a user reconnects, so that a leak per connection shows.
SESSION_SECONDS = 120


def payload(**fields):
    content = {"type": 1, "content": " ".join(random.choices(WORDS, k=25)), **fields}
    return base64.b64encode(json.dumps(content).encode()).decode()


class Backend(http.server.ThreadingHTTPServer):
    """Accepts webhooks, and push notifications in place of gorush."""

    request_queue_size = 256

    class Handler(http.server.BaseHTTPRequestHandler):
        protocol_version, wbufsize = "HTTP/1.1", -1

        def do_POST(self):
            body, response = self.rfile.read(int(self.headers["Content-Length"])), b'{"counts":1}'
            if "msg.notify" in self.path:
                self.server.msg_nos.update(message["client_msg_no"] for message in json.loads(body))
            self.server.notifications += not self.path.startswith("/hook")
            self.send_response_only(200)
            self.send_header("Content-Length", str(len(response)))
            self.end_headers()
            self.wfile.write(response)

    def __init__(self):
        super().__init__(("127.0.0.1", 0), self.Handler)
        self.msg_nos, self.notifications = set(), 0

    def handle_error(self, *_):
        """A killed node resets its connections. The final check finds any call that is missing."""


class Chat:
    """A pair of users, a group with five online and five offline members, or a live room with five viewers."""

    def __init__(self, name, kind):
        uids = [f"{name}-{n}" for n in range(2 if kind == PERSON else 10)]
        access = {"subscribers": uids} if kind == GROUP else {"allow_stranger": 1, "allow_comments": 1}
        self.group = None if kind == PERSON else {"channel_id": name, "channel_type": kind, **access}
        self.users = [User(self, uid, (name if self.group else uids[1 - n], kind)) for n, uid in enumerate(uids[:5])]
        # Both hold (seq, client_msg_no).
        self.acked, self.stored = [], []

    async def read_back(self, node):
        """Reads the new messages, which must happen before retention deletes them."""
        with contextlib.suppress(Failure):
            self.stored += await self.users[0].history(node, self.stored[-1][0] + 1 if self.stored else 1)

    def violations(self, backend):
        seqs = {seq for seq, _ in self.acked}
        return {
            "lost": len(set(self.acked) - set(self.stored)),
            "duplicated": len(self.stored) - len({msg_no for _, msg_no in self.stored}),
            "unacknowledged": sum(len(user.unacked) for user in self.users),
            "undelivered": sum(len(seqs - user.seqs) for user in self.users),
            "missing at the webhook": sum(msg_no not in backend.msg_nos for _, msg_no in self.acked),
        }


class User:
    """Behaves like an app: resends until it gets an ack, and reads the history once after each login."""

    def __init__(self, chat, uid, channel):
        self.chat, self.uid, self.channel, self.writer = chat, uid, channel, None
        self.is_viewer = channel[1] == LIVE_ROOM
        # The scheduled time and the payload of each client_msg_no.
        self.unacked = {}
        self.seqs, self.first_missing, self.latencies = set(), 1, []

    async def history(self, node, start):
        query = {"login_uid": self.uid, "channel_id": self.channel[0], "channel_type": self.channel[1], "pull_mode": 1}
        found = []
        while True:
            query.update(start_message_seq=found[-1][0] + 1 if found else start, limit=500)
            page = await asyncio.to_thread(node.call, "/channel/messagesync", query)
            found += [(message["message_seq"], message["client_msg_no"]) for message in page["messages"]]
            if not page["more"]:
                return found

    async def sync(self, node):
        while self.first_missing in self.seqs:
            self.first_missing += 1
        while True:
            with contextlib.suppress(Failure):
                return self.seqs.update(seq for seq, _ in await self.history(node, self.first_missing))
            await asyncio.sleep(1)

    def write(self, **document):
        if self.writer and not self.writer.is_closing():
            self.writer.write(json.dumps(document).encode())

    def send(self, msg_no):
        if msg_no in self.unacked:
            message = {"channelId": self.channel[0], "channelType": self.channel[1], "clientMsgNo": msg_no}
            self.write(method="send", id=msg_no, params={**message, "payload": self.unacked[msg_no][1]})

    def handle(self, document):
        msg_no, result = document.get("id"), document.get("result") or {}
        if document.get("method") == "recv":
            self.seqs.add(document["params"].get("messageSeq"))
            self.write(method="recvack", params={key: document["params"][key] for key in ("messageId", "messageSeq")})
        elif msg_no in self.unacked and result.get("reasonCode") == 1:
            self.latencies.append(time.monotonic() - self.unacked.pop(msg_no)[0])
            self.chat.acked.append((result["messageSeq"], msg_no))
            self.seqs.add(result["messageSeq"])
        elif msg_no in self.unacked:
            asyncio.get_running_loop().call_later(0.5, self.send, msg_no)

    async def session(self, node):
        address, tls = random.choice([(node.tcp, None), (node.tls, node.tls_context)])
        reader, writer = await asyncio.open_connection(*address.split(":"), ssl=tls)
        with contextlib.ExitStack() as cleanup:
            cleanup.callback(writer.close)
            login = {"uid": self.uid, "token": sign_jwt(self.uid), "deviceId": "phone"}
            writer.write(json.dumps({"method": "connect", "id": "login", "params": login}).encode())
            async for document in documents(reader):
                if document.get("id") == "login" and self.is_viewer:
                    room = {"channelId": self.channel[0], "channelType": LIVE_ROOM}
                    writer.write(json.dumps({"method": "subscribe", "id": "subscribe", "params": room}).encode())
                if document.get("id") == "subscribe" and "result" not in document:
                    return
                if document.get("id") == ("subscribe" if self.is_viewer else "login") and "result" in document:
                    self.writer = writer
                    cleanup.callback(asyncio.create_task(self.sync(node)).cancel)
                    for msg_no in self.unacked:
                        self.send(msg_no)
                self.handle(document)

    async def run(self, nodes):
        while True:
            try:
                await asyncio.wait_for(self.session(random.choice(nodes)), random.uniform(1, 2 * SESSION_SECONDS))
            except asyncio.TimeoutError:
                continue
            except OSError:
                pass
            await asyncio.sleep(0.2)


async def documents(reader):
    decoder, text = json.JSONDecoder(), ""
    while data := await reader.read(65536):
        text += data.decode("latin-1")
        with contextlib.suppress(json.JSONDecodeError):
            while text := text.lstrip():
                document, end = decoder.raw_decode(text)
                text = text[end:]
                yield document


async def write_messages(users, rate, seconds):
    """Sends on a fixed schedule, whether or not the server keeps up."""
    start = time.monotonic()
    for number, user in zip(range(rate * seconds), itertools.cycle(random.sample(users, len(users)))):
        await asyncio.sleep(start + number / rate - time.monotonic())
        user.unacked[f"m{number}"] = (start + number / rate, payload())
        user.send(f"m{number}")
