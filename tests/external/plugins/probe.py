"""A plugin that does what a message tells it to, and says on its routes what it saw. The file that runs it gives number and priority."""

import json
import os
import signal
import threading

from example_plugin import REQUEST, Fields, Plugin, sized


class Probe(Plugin):
    version = "1"
    methods = ["Send", "PersistAfter", "Receive", "Route"]
    fields = [("name", "string", "Name"), ("key", "secret", "Key"), ("count", "number", "Count"), ("on", "bool", "On")]

    def __init__(self, no, priority):
        super().__init__()
        self.no, self.priority, self.asked, self.stored, self.received, self.sender = no, priority, [], [], [], None
        with open(f"{no}.pids", "a") as pids:
            pids.write(f"{os.getpid()}\n")

    def answer(self, path, body):
        if path == "/stop" and self.no == "stubborn":
            threading.Event().wait()
        if path == "/plugin/send" and Fields(body).bytes(4) == b"nonsense":
            return b"\xff"
        return super().answer(path, body)

    def send(self, packet):
        order = packet.text(4)
        self.asked.append(order)
        conn = packet.messages(6)[0]
        self.sender = [packet.text(1), packet.text(2), packet.number(3), packet.number(5), conn.text(1), conn.number(2)]
        if order.startswith("reason "):
            return {5: int(order[7:])}
        if order == "error":
            raise RuntimeError("as ordered")
        if order == "too long":
            return {4: b"x" * 800_000}
        if order == "die":
            os._exit(3)
        if order == f"hang {self.no}":
            os.kill(os.getpid(), signal.SIGSTOP)
        if order == "print":
            os.write(1, b"chatter\n" * 100_000)
        request = b"WUKONG" + bytes([REQUEST]) + sized(">I", bytes(8) + sized("<H", b"/cluster/config") + bytes(4))
        floods = {"heartbeats": b"WUKONG\5", "requests": request, "huge": b"WUKONG\3\x7f\0\0\0", "garbage": b"?"}
        if order in floods:
            self.socket.sendall(floods[order] * 100_000)
        return {1: "somebody else", 2: "elsewhere", 4: f"{order}+{self.no}"}

    def persist_after(self, messages):
        self.stored += [[m.text(7), m.text(8), m.number(2), m.text(11)] for m in messages]

    def receive(self, packet):
        self.received.append([packet.text(1), packet.text(2), packet.text(3), packet.text(5)])

    def route(self, request):
        return {1: 201, 2: [{1: "X-Probe", 2: self.no}, {1: "Content-Length", 2: "1"}], 3: json.dumps(self.page(request))}

    def page(self, request):
        path, query = request.text(2), request.map(4)
        if path == "/seen":
            seen = {name: getattr(self, name) for name in ["asked", "stored", "received", "sender", "config"]}
            return {**seen, "environment": list(os.environ), "socket": self.socket.getpeername()}
        if path == "/silence":
            threading.Event().wait()
        if path == "/call":
            fields = json.loads(request.bytes(5), object_hook=lambda named: {int(field): value for field, value in named.items()})
            found = [self.call(query["path"], fields)]
            *inner, last = map(int, query["pick"].split("."))
            for field in inner:
                found = [message for outer in found for message in outer.messages(field)]
            return [value if isinstance(value, int) else value.decode() for message in found for value in message.values.get(last, [])]
        return {"method": request.text(1), "path": path, "headers": request.map(3), "query": query, "body": request.text(5)}


def main(no, priority):
    if no == "stubborn":
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
    probe = Probe(no, priority)
    try:
        probe.run()
    finally:
        # Like those of the PDK, it does not end just because its connection does.
        threading.Event().wait(120)
