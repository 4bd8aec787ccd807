"""Test driver that acts as one user of wukong-easy-sdk.

The driver reads requests from stdin and writes events to stdout, one JSON object per line (see user.rs).

The SDK does not buffer messages, so the application must handle a lost connection. As the SDK's manual recommends,
this driver keeps each message and its client_msg_no until it is acknowledged, and resends it after a reconnect.
"""

import asyncio
import json
import sys
import urllib.request
import uuid

from wukong_easy_sdk import WKIM, AuthOptions, WKIMDeviceFlag, WKIMError, WKIMEvent


def emit(event, **fields):
    print(json.dumps({"event": event, **fields}), flush=True)


def compact_json(value):
    return json.dumps(value, ensure_ascii=False, separators=(",", ":"))


class User:
    def __init__(self):
        self.im = None
        self.connected = False
        self.last_seq = 0
        self.unacked = {}
        self.tasks = set()

    def spawn(self, coroutine):
        """Runs a coroutine in the background, and reports its exception as an error event."""
        task = asyncio.create_task(coroutine)
        self.tasks.add(task)
        task.add_done_callback(self.on_task_done)

    def on_task_done(self, task):
        self.tasks.discard(task)
        if not task.cancelled() and task.exception():
            emit("error", text=repr(task.exception()))

    async def start(self, uid, token, api, addr=None):
        if addr is None:
            with urllib.request.urlopen(f"{api}/route?uid={uid}") as response:
                addr = json.load(response)["ws_addr"]
        self.im = WKIM.init(addr, AuthOptions(uid, token, device_flag=WKIMDeviceFlag.WEB))
        self.im.on(WKIMEvent.CONNECT, self.on_connect)
        self.im.on(WKIMEvent.DISCONNECT, self.on_disconnect)
        self.im.on(WKIMEvent.MESSAGE, self.on_message)
        try:
            await self.im.connect()
        except WKIMError as error:
            emit("status", status=3, reason=error.code)

    def on_connect(self, result):
        self.connected = True
        emit("status", status=1, reason=result["reasonCode"])
        for client_seq in self.unacked:
            self.spawn(self.try_send(client_seq))

    def on_disconnect(self, info):
        self.connected = False
        # A positive code means that the server ended the session. The SDK's own codes are negative.
        code = info["reasonCode"]
        emit("status", status=4 if code > 0 else 0, reason=max(code, 0))

    def on_message(self, message):
        emit(
            "recv",
            **{"from": message["fromUid"]},
            id=message["messageId"],
            seq=message["messageSeq"],
            clientMsgNo=message["clientMsgNo"],
            text=message["payload"]["content"],
            dup=message.get("header", {}).get("dup"),
        )

    async def send(self, to, type, text):
        self.last_seq += 1
        msg_no, payload = str(uuid.uuid4()), {"type": 1, "content": text}
        self.unacked[self.last_seq] = (to, type, payload, msg_no)
        emit("sent", clientSeq=self.last_seq, clientMsgNo=msg_no, payload=compact_json(payload))
        # If disconnected, on_connect sends the message later.
        if self.connected:
            self.spawn(self.try_send(self.last_seq))

    async def try_send(self, client_seq):
        to, channel_type, payload, msg_no = self.unacked[client_seq]
        try:
            result = await self.im.send(to, channel_type, payload, client_msg_no=msg_no)
            ack = {"id": result["messageId"], "seq": result["messageSeq"], "reason": result["reasonCode"]}
        except WKIMError as error:
            if error.code < 0:
                return
            ack = {"id": "0", "seq": 0, "reason": error.code}
        self.unacked.pop(client_seq, None)
        emit("ack", clientSeq=client_seq, **ack)


async def main():
    user = User()
    lines = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    while line := await lines.readline():
        request = json.loads(line)
        await getattr(user, request.pop("command"))(**request)


asyncio.run(main())
