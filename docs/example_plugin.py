#!/usr/bin/env python3
"""A complete example plugin that uses only the Python standard library.

The plugin masks a word in messages, counts stored messages, replies as a bot and serves an HTTP route.

To install it, copy this file into the plugin directory as example.wkp (see docs/guide/plugins.md). To write your own
plugin, change the class Example at the end. The frame format and all protobuf field numbers are specified in
docs/spec/backend-integration.md, sections 3.2 and 3.4.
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

# Frame types.
CONNECT, REQUEST, RESPONSE, HEARTBEAT, MESSAGE = 1, 3, 4, 5, 6
# Status codes of a RESPONSE frame.
OK, ERROR = 0, 1
# The type of the MESSAGE frame that calls the Receive hook.
RECEIVE = 3
# The channel type of a one-to-one chat.
PERSON = 1


def varint(number):
    number &= 2**64 - 1
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def read_varint(source):
    byte = source.read(1)[0]
    return byte if byte < 128 else byte & 127 | read_varint(source) << 7


def encode(fields):
    """Encodes {field number: value} as protobuf. A list becomes a repeated field, and a dict a nested message."""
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
    """A decoded protobuf message. Its fields are accessed by field number."""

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


def sized(length_format, data):
    """Returns `data` prefixed with its length, which is packed with the struct format `length_format`."""
    return struct.pack(length_format, len(data)) + data


class Plugin:
    """Base class that manages the server connection. Each hook runs in its own thread and can call the server."""

    def __init__(self):
        self.config = {}
        self.pending_calls = {}  # Maps a request ID to the queue that receives the response.
        self.request_ids = itertools.count(1)
        self.write_lock = threading.Lock()

    def run(self):
        """Connects to the server and handles frames until the connection closes."""
        parser = argparse.ArgumentParser()
        parser.add_argument("--socket", required=True)
        parser.add_argument("--sandbox")
        self.socket = socket.socket(socket.AF_UNIX)
        self.socket.connect(parser.parse_args().socket)
        handshake = struct.pack("<Q", 0) + sized("<H", self.no.encode()) + sized("<H", b"") + sized("<I", b"")
        self.write_frame(CONNECT, handshake)
        threading.Thread(target=self.start, daemon=True).start()
        source = self.socket.makefile("rb")
        while header := source.read(7):
            if header[6] != HEARTBEAT:
                body = source.read(int.from_bytes(source.read(4), "big"))
                threading.Thread(target=self.handle_frame, args=(header[6], body), daemon=True).start()

    def start(self):
        """Registers the plugin with the server and stores the configuration that the server returns."""
        template = {1: [{1: name, 2: kind, 3: label} for name, kind, label in self.fields]}
        # Field 6 declares that the plugin responds to PersistAfter, so the server retries calls that get no response.
        info = {1: self.no, 3: self.methods, 4: self.version, 5: self.priority, 6: True, 8: template}
        self.config = json.loads(self.call("/plugin/start", info).bytes(5) or "{}")

    def write_frame(self, kind, body):
        with self.write_lock:
            self.socket.sendall(b"WUKONG" + bytes([kind]) + sized(">I", body))

    def call(self, path, fields):
        """Sends a request to the server and waits for the response. Raises RuntimeError if the request fails."""
        request_id, response_queue = struct.pack("<Q", next(self.request_ids)), queue.Queue()
        self.pending_calls[request_id] = response_queue
        self.write_frame(REQUEST, request_id + sized("<H", path.encode()) + sized("<I", encode(fields)))
        status, body = response_queue.get()
        if status != OK:
            raise RuntimeError(f"status {status}: {body.decode()}")
        return Fields(body)

    def handle_frame(self, kind, body):
        """Handles a response to an earlier call, a message for a bot, or a request from the server."""
        request_id = body[:8]
        if kind == RESPONSE and request_id in self.pending_calls:
            self.pending_calls.pop(request_id).put((body[8], body[21:]))
        elif kind == MESSAGE and body[8] == RECEIVE:
            self.receive(Fields(body[24:]))
        elif kind == REQUEST:
            end = 10 + int.from_bytes(body[8:10], "little")
            path = body[10:end].decode()
            try:
                status, response = OK, self.answer(path, body[end + 4 :])
            except Exception as error:
                status, response = ERROR, str(error).encode()
            self.write_frame(RESPONSE, request_id + struct.pack("<Bq", status, 0) + sized("<I", response))
            if path == "/stop":
                os._exit(0)

    def answer(self, path, body):
        """Dispatches a request from the server to its hook, and returns the encoded response."""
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
    # The plugin number (its unique ID), version and priority.
    no, version, priority = "wk.plugin.example", "1.0.0", 1
    # The hooks that the plugin implements.
    methods = ["Send", "PersistAfter", "Receive", "Route"]
    # The configuration fields, as (name, type, label).
    fields = [("word", "string", "The word to hide")]
    stored = 0

    def send(self, packet):
        """Send hook: runs before a message is accepted, and masks the configured word.

        Field 4 of the response replaces the payload. To reject the message, return a reason code in field 5.
        """
        word = self.config.get("word") or "darn"
        return {4: packet.bytes(4).replace(word.encode(), b"***")}

    def persist_after(self, messages):
        """PersistAfter hook: runs after messages are stored, and counts them."""
        self.stored += len(messages)

    def receive(self, packet):
        """Receive hook: handles a message sent to a bot. The reply is streamed, so users see it word by word."""
        sender, bot, channel, channel_type = packet.text(1), packet.text(2), packet.text(3), packet.number(4)
        content = json.loads(packet.bytes(5)).get("content", "")
        reply_channel = sender if channel_type == PERSON else channel
        first_message = {3: bot, 4: reply_channel, 5: channel_type, 6: text_message("Let me think.")}
        stream = self.call("/stream/open", first_message).text(1)
        for chunk in ["You ", "said: ", content]:
            self.call("/stream/write", {2: stream, 7: text_message(chunk)})
        self.call("/stream/close", {1: stream})

    def route(self, request):
        """Route hook: serves /plugins/wk.plugin.example/count, which returns the number of stored messages."""
        if request.text(2) != "/count":
            return {1: 404}
        return {1: 200, 2: {1: "Content-Type", 2: "application/json"}, 3: json.dumps({"stored": self.stored})}


if __name__ == "__main__":
    Example().run()
