"""One user of the easy SDK for Python: orders are lines of JSON on stdin, events lines of JSON on stdout.

That SDK keeps nothing for later: what becomes of a message when the connection breaks is up to the application. This one does
what its manual says: it keeps the message and its client_msg_no until there is an answer, and sends it again.
"""

import asyncio
import json
import sys
import urllib.request
import uuid

from wukong_easy_sdk import WKIM, AuthOptions, WKIMDeviceFlag, WKIMError, WKIMEvent


def tell(event, **members):
    print(json.dumps({"event": event, **members}), flush=True)


def compact(value):
    return json.dumps(value, ensure_ascii=False, separators=(",", ":"))


class User:
    def __init__(self):
        self.im = None
        self.connected = False
        self.last_seq = 0
        self.unanswered = {}
        self.tasks = set()

    def run(self, work):
        """In the background; what goes wrong there is told."""
        task = asyncio.create_task(work)
        self.tasks.add(task)
        task.add_done_callback(self.done)

    def done(self, task):
        self.tasks.discard(task)
        if not task.cancelled() and task.exception():
            tell("fault", text=repr(task.exception()))

    async def start(self, uid, token, api, addr=None):
        if addr is None:
            with urllib.request.urlopen(f"{api}/route?uid={uid}") as answer:
                addr = json.load(answer)["ws_addr"]
        self.im = WKIM.init(addr, AuthOptions(uid, token, device_flag=WKIMDeviceFlag.WEB))
        self.im.on(WKIMEvent.CONNECT, self.on_connect)
        self.im.on(WKIMEvent.DISCONNECT, self.on_disconnect)
        self.im.on(WKIMEvent.MESSAGE, self.on_message)
        try:
            await self.im.connect()
        except WKIMError as error:
            tell("status", status=3, reason=error.code)

    def on_connect(self, result):
        self.connected = True
        tell("status", status=1, reason=result["reasonCode"])
        for client_seq in self.unanswered:
            self.run(self.attempt(client_seq))

    def on_disconnect(self, why):
        self.connected = False
        # Codes of the server are positive and end the session for good; those of the SDK are negative.
        code = why["reasonCode"]
        tell("status", status=4 if code > 0 else 0, reason=max(code, 0))

    def on_message(self, message):
        tell(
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
        number, payload = str(uuid.uuid4()), {"type": 1, "content": text}
        self.unanswered[self.last_seq] = (to, type, payload, number)
        tell("sent", clientSeq=self.last_seq, clientMsgNo=number, payload=compact(payload))
        # Otherwise it goes out with the others after the next connect.
        if self.connected:
            self.run(self.attempt(self.last_seq))

    async def attempt(self, client_seq):
        to, channel_type, payload, number = self.unanswered[client_seq]
        try:
            answer = await self.im.send(to, channel_type, payload, client_msg_no=number)
            ack = {"id": answer["messageId"], "seq": answer["messageSeq"], "reason": answer["reasonCode"]}
        except WKIMError as error:
            if error.code < 0:
                return
            ack = {"id": "0", "seq": 0, "reason": error.code}
        self.unanswered.pop(client_seq, None)
        tell("ack", clientSeq=client_seq, **ack)


async def main():
    user = User()
    lines = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    while line := await lines.readline():
        order = json.loads(line)
        await getattr(user, order.pop("order"))(**order)


asyncio.run(main())
