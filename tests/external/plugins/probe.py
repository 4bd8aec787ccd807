"""A test plugin that runs commands from message payloads and records the calls that it receives.

`Probe.send` lists the commands, and `Probe.handle_route` the HTTP routes. The script that starts the plugin passes the
plugin number and priority to `main`. Integer keys are protobuf field numbers (backend-integration 3.4).
"""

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
        self.no, self.priority = no, priority
        self.intercepted, self.stored, self.received, self.sender = [], [], [], None
        # The tests count the plugin's processes with this file.
        with open(f"{no}.pids", "a") as pids:
            pids.write(f"{os.getpid()}\n")

    def answer(self, path, body):
        if path == "/stop" and self.no == "ignores-stop":
            threading.Event().wait()
        if path == "/plugin/send" and Fields(body).bytes(4) == b"malformed":
            return b"\xff"
        return super().answer(path, body)

    def send(self, packet):
        """Runs the command in the payload. Appends the plugin number to any other payload."""
        command = packet.text(4)
        self.intercepted.append(command)
        conn = packet.messages(6)[0]
        self.sender = [packet.text(1), packet.text(2), packet.number(3), packet.number(5), conn.text(1), conn.number(2)]
        if command.startswith("reason "):
            return {5: int(command[7:])}
        if command == "error":
            raise RuntimeError("requested error")
        if command == "too long":
            return {4: b"x" * 800_000}
        if command == "crash":
            os._exit(3)
        if command == f"hang {self.no}":
            os.kill(os.getpid(), signal.SIGSTOP)
        if command == "no response":
            threading.Event().wait()
        if command == "print":
            os.write(1, b"noise\n" * 100_000)
        request = b"WUKONG" + bytes([REQUEST]) + sized(">I", bytes(8) + sized("<H", b"/cluster/config") + bytes(4))
        floods = {"heartbeats": b"WUKONG\5", "requests": request, "huge": b"WUKONG\3\x7f\0\0\0", "garbage": b"?"}
        if command in floods:
            self.socket.sendall(floods[command] * 100_000)
        # The server must ignore the changed sender and channel.
        return {1: "other-sender", 2: "other-channel", 4: f"{command}+{self.no}"}

    def persist_after(self, messages):
        self.stored += [[m.text(7), m.text(8), m.number(2), m.text(11)] for m in messages]

    def receive(self, packet):
        self.received.append([packet.text(1), packet.text(2), packet.text(3), packet.text(5)])

    def route(self, request):
        headers = [{1: "X-Probe", 2: self.no}, {1: "Content-Length", 2: "1"}]
        return {1: 201, 2: headers, 3: json.dumps(self.handle_route(request))}

    def handle_route(self, request):
        """Returns the JSON body of the response to an HTTP request.

        /seen returns the recorded calls, and /hang never responds. /call calls the server's route `path` and returns
        the values at `pick`, a dotted path of field numbers. Any other path echoes the request.
        """
        path, query = request.text(2), request.map(4)
        if path == "/seen":
            seen = {name: getattr(self, name) for name in ["intercepted", "stored", "received", "sender", "config"]}
            return {**seen, "environment": list(os.environ), "socket": self.socket.getpeername()}
        if path == "/hang":
            threading.Event().wait()
        if path == "/call":
            fields = json.loads(request.bytes(5), object_hook=lambda obj: {int(k): v for k, v in obj.items()})
            found = [self.call(query["path"], fields)]
            *inner, last = map(int, query["pick"].split("."))
            for field in inner:
                found = [message for outer in found for message in outer.messages(field)]
            values = [value for message in found for value in message.values.get(last, [])]
            return [value if isinstance(value, int) else value.decode() for value in values]
        method, headers, body = request.text(1), request.map(3), request.text(5)
        return {"method": method, "path": path, "headers": headers, "query": query, "body": body}


def main(no, priority):
    if no == "ignores-stop":
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
    probe = Probe(no, priority)
    try:
        probe.run()
    finally:
        # Like plugins built with upstream's PDK, keep running after the connection closes.
        threading.Event().wait(120)
