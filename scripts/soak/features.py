"""Uses each chat feature once per round, with new users and a new group that are erased later."""

import random

from cluster import Failure, fetch
from load import WORDS, payload

FEATURES = ["edits", "reactions", "streams", "conversations", "search", "groups", "files", "notifications"]


class Round:
    """Each name in `FEATURES` is a method."""

    def __init__(self, node, number):
        self.call, self.ann, self.bob = node.call, f"ann{number}", f"bob{number}"
        self.channel = {"channel_id": f"round{number}", "channel_type": 2}
        self.channels = [self.channel]

    def run(self, features):
        self.call("/channel", {**self.channel, "subscribers": [self.ann, self.bob]})
        for feature in features:
            getattr(self, feature)()

    def erase(self):
        for channel in self.channels:
            self.call("/channel/erase", channel)
        for uid in (self.ann, self.bob):
            self.call("/user/erase", {"uid": uid})

    def send(self, **fields):
        """Sends a message, and returns the fields that identify it."""
        message = {**self.channel, "from_uid": self.ann, "payload": payload(), "header": {"red_dot": 1}, **fields}
        response = self.call("/message/send", message)
        if response["reason"] != 1:
            raise Failure(f"/message/send: {response}")
        return {**self.channel, "message_id": str(response["data"]["message_id"])}

    def edits(self):
        edit = {"expected_version": "0", "expected_content_epoch": "0", "request_id": "edit", "payload": payload()}
        self.call("/message/update", {**self.send(), **edit, "login_uid": self.ann})
        self.call("/message/recall", {**self.send(), "login_uid": self.ann})
        self.call("/channel/messageupdates", self.channel, self.bob)

    def reactions(self):
        self.call("/message/react", {**self.send(), "emoji": "+1"}, self.bob)
        self.call("/channel/reactions", self.channel, self.ann)

    def streams(self):
        self.send(is_stream=1, client_msg_no="stream")
        for kind, content in (("delta", {"kind": "text", "delta": "hello"}), ("close", {})):
            event = {"client_msg_no": "stream", "event_id": kind, "event_type": f"stream.{kind}", "payload": content}
            self.call("/message/event", {**self.channel, "from_uid": self.ann, **event})

    def conversations(self):
        self.send()
        self.send(header={"sync_once": 1})
        self.call("/message/sync", {}, self.bob)
        self.call("/conversation/sync", {}, self.bob)
        self.call("/conversations/settings", {**self.channel, "pinned": True}, self.bob)
        self.call("/conversations/read", {**self.channel, "message_seq": 1}, self.bob)
        self.call("/channel/receipts", {**self.channel, "message_seq": 1}, self.ann)

    def search(self):
        self.call("/message/search", {"keyword": random.choice(WORDS)}, self.bob)

    def groups(self):
        self.call("/profile/set", {"name": "Ann"}, self.ann)
        created = self.call("/group/create", {"request_id": "group", "uids": [self.bob], "name": "Team"}, self.ann)
        group = {"channel_id": created["channel_id"], "channel_type": 2}
        self.channels.append(group)
        self.call("/group/members", group, self.bob)
        self.call("/group/leave", group, self.bob)
        for path in ("/user/online", "/user/block", "/user/unblock"):
            self.call(path, {"uids": [self.bob]}, self.ann)

    def files(self):
        content = random.randbytes(4096)
        upload = self.call("/file/upload", {**self.channel, "size": 4096, "content_type": "image/png"}, self.ann)
        fetch(upload["upload_url"], content, upload["headers"], "PUT")
        self.send(payload=payload(type=2, url=upload["url"]))
        if fetch(upload["url"]) != content:
            raise Failure(f"{upload['url']} differs from the uploaded file")

    def notifications(self):
        device = {"device_id": "phone", "platform": "android", "token": self.bob}
        self.call("/notifications/register", device, self.bob)
        self.send(payload=payload(mention={"uids": [self.bob]}))
