#!/usr/bin/env python3
"""A whole plugin that needs nothing but Python: it hides a word, counts messages, answers as a bot, and has a route.

Copy this file into the plugin directory as example.wkp (plugins.md). To write your own, change the class Example at the end.
Frames and the numbers of all fields are in spec/backend-integration.md, sections 3.2 and 3.4.
"""

import argparse
import io
import itertools
import json
import os
import queue
import socket
import struct
import threading

CONNECT, REQUEST, RESPONSE, HEARTBEAT, MESSAGE = 1, 3, 4, 5, 6
OK, ERROR = 0, 1
RECEIVE = 3
PERSON = 1


def varint(number):
    number &= 2**64 - 1
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def read_varint(source):
    byte = source.read(1)[0]
    return byte if byte < 128 else byte & 127 | read_varint(source) << 7


def encode(fields):
    """Protobuf from {field number: value}. A list is a repeated field, and a dict is a message."""
    out = b""
    for field, values in fields.items():
        for value in values if isinstance(values, list) else [values]:
            if isinstance(value, int):
                out += varint(field << 3) + varint(value)
            else:
                data = encode(value) if isinstance(value, dict) else value.encode() if isinstance(value, str) else value
                out += varint(field << 3 | 2) + varint(len(data)) + data
    return out


class Fields:
    """A protobuf message that was received, by the numbers of its fields."""

    def __init__(self, data):
        self.values, source = {}, io.BytesIO(data)
        while source.tell() < len(data):
            key, number = read_varint(source), read_varint(source)
            self.values.setdefault(key >> 3, []).append(source.read(number) if key & 7 == 2 else number)

    def number(self, field):
        return self.values.get(field, [0])[0]

    def bytes(self, field):
        return self.values.get(field, [b""])[0]

    def text(self, field):
        return self.bytes(field).decode()

    def messages(self, field):
        return [Fields(data) for data in self.values.get(field, [])]

    def map(self, field):
        return {entry.text(1): entry.text(2) for entry in self.messages(field)}


def sized(form, data):
    return struct.pack(form, len(data)) + data


class Plugin:
    """The connection to the server. Each hook runs on a thread of its own, and may call the server."""

    def __init__(self):
        self.config, self.waiting, self.ids, self.writing = {}, {}, itertools.count(1), threading.Lock()

    def run(self):
        parser = argparse.ArgumentParser()
        parser.add_argument("--socket", required=True)
        parser.add_argument("--sandbox")
        self.socket = socket.socket(socket.AF_UNIX)
        self.socket.connect(parser.parse_args().socket)
        self.write(CONNECT, struct.pack("<Q", 0) + sized("<H", self.no.encode()) + sized("<H", b"") + sized("<I", b""))
        threading.Thread(target=self.start, daemon=True).start()
        source = self.socket.makefile("rb")
        while head := source.read(7):
            if head[6] != HEARTBEAT:
                body = source.read(int.from_bytes(source.read(4), "big"))
                threading.Thread(target=self.take, args=(head[6], body), daemon=True).start()

    def start(self):
        template = {1: [{1: name, 2: kind, 3: label} for name, kind, label in self.fields]}
        # Field 6 promises to answer PersistAfter, so that the server repeats what was not answered.
        info = {1: self.no, 3: self.methods, 4: self.version, 5: self.priority, 6: True, 8: template}
        self.config = json.loads(self.call("/plugin/start", info).bytes(5) or "{}")

    def write(self, kind, body):
        with self.writing:
            self.socket.sendall(b"WUKONG" + bytes([kind]) + sized(">I", body))

    def call(self, path, fields):
        """Asks the server, and waits for its answer."""
        key, answer = struct.pack("<Q", next(self.ids)), queue.Queue()
        self.waiting[key] = answer
        self.write(REQUEST, key + sized("<H", path.encode()) + sized("<I", encode(fields)))
        status, body = answer.get()
        if status != OK:
            raise RuntimeError(f"status {status}: {body.decode()}")
        return Fields(body)

    def take(self, kind, body):
        key = body[:8]
        if kind == RESPONSE and key in self.waiting:
            self.waiting.pop(key).put((body[8], body[21:]))
        elif kind == MESSAGE and body[8] == RECEIVE:
            self.receive(Fields(body[24:]))
        elif kind == REQUEST:
            end = 10 + int.from_bytes(body[8:10], "little")
            path = body[10:end].decode()
            try:
                status, answer = OK, self.answer(path, body[end + 4 :])
            except Exception as error:
                status, answer = ERROR, str(error).encode()
            self.write(RESPONSE, key + struct.pack("<Bq", status, 0) + sized("<I", answer))
            if path == "/stop":
                os._exit(0)

    def answer(self, path, body):
        if path == "/plugin/send":
            return encode(self.send(Fields(body)))
        if path == "/plugin/route":
            return encode(self.route(Fields(body)))
        if path == "/plugin/persist_after":
            self.persist_after(Fields(body).messages(1))
        if path == "/plugin/config_update":
            self.config = json.loads(body)
        return b""


def text_message(content):
    return json.dumps({"type": 1, "content": content})


class Example(Plugin):
    no, version, priority = "wk.plugin.example", "1.0.0", 1
    methods = ["Send", "PersistAfter", "Receive", "Route"]
    fields = [("word", "string", "The word to hide")]
    stored = 0

    def send(self, packet):
        """Before a message is accepted. Field 4 of the answer changes the payload; a reason in field 5 would refuse the message."""
        word = self.config.get("word") or "darn"
        return {4: packet.bytes(4).replace(word.encode(), b"***")}

    def persist_after(self, messages):
        self.stored += len(messages)

    def receive(self, packet):
        """A message for a bot. People see the answer grow word by word."""
        sender, bot, channel, channel_type = packet.text(1), packet.text(2), packet.text(3), packet.number(4)
        said = json.loads(packet.bytes(5)).get("content", "")
        first = {3: bot, 4: sender if channel_type == PERSON else channel, 5: channel_type, 6: text_message("Let me think.")}
        stream = self.call("/stream/open", first).text(1)
        for piece in ["You ", "said: ", said]:
            self.call("/stream/write", {2: stream, 7: text_message(piece)})
        self.call("/stream/close", {1: stream})

    def route(self, request):
        if request.text(2) != "/count":
            return {1: 404}
        return {1: 200, 2: {1: "Content-Type", 2: "application/json"}, 3: json.dumps({"stored": self.stored})}


if __name__ == "__main__":
    Example().run()
