#!/usr/bin/env bash
# wukongimjssdk 1.3.5 and easyjssdk 2.0.5 (npm): sending a message that expires and does not count as unread.
#
# Expected: the send options `reddot` (`redDot`) = false and `expire` reach the server.
# Actual: both SDKs set the red dot flag after reading the options, so they never send false. easyjssdk also writes true
# into the caller's header object, and it omits `expire` although the documentation of send() lists that option.
# Advice: a server cannot infer the application's intent from the red dot flag of these SDKs. Send silent or expiring
# messages from the backend, over HTTP.
# Observed on 2026-12-18.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
timeout 50 npm install --prefix . --silent --no-audit --no-fund --ignore-scripts \
    wukongimjssdk@1.3.5 easyjssdk@2.0.5 ws@8.18.0 || exit 2

cat > options.cjs <<'JS'
const print = console.log;
console.log = () => {}; // Suppress the log output of wukongimjssdk.
const { WebSocketServer, WebSocket } = require("ws");
globalThis.WebSocket = WebSocket;

const { WKSDK, Channel, MessageText, SendOptions } = require("wukongimjssdk");
const options = Object.assign(new SendOptions(), { reddot: false });
const { chatManager } = WKSDK.shared();
const packet = chatManager.getSendPacketWithOptions(new MessageText("hi"), new Channel("bob", 1), options);
print(`wukongimjssdk: reddot false becomes ${packet.reddot}`);

const { WKIM } = require("easyjssdk");
const server = new WebSocketServer({ port: 0, host: "127.0.0.1" }, async () => {
  server.on("connection", (socket) =>
    socket.on("message", (text) => {
      const { id, method, params } = JSON.parse(text);
      if (method === "send")
        print(`easyjssdk: redDot false becomes ${params.header.redDot}, expire 60 becomes ${params.expire}`);
      socket.send(JSON.stringify({ id, result: { reasonCode: 1 } }));
    }),
  );
  const client = WKIM.init(`ws://127.0.0.1:${server.address().port}`, { uid: "ann", token: "t" });
  await client.connect();
  const header = { redDot: false };
  await client.send("bob", 1, { type: 1, content: "hi" }, { header, expire: 60 });
  print(`easyjssdk: redDot in the caller's header is now ${header.redDot}`);
  process.exit();
});
JS

expected="wukongimjssdk: reddot false becomes true
easyjssdk: redDot false becomes true, expire 60 becomes undefined
easyjssdk: redDot in the caller's header is now true"
actual=$(timeout 10 node options.cjs 2>&1) || true
printf '%s\n' "$actual"
[ "$actual" = "$expected" ] || { printf '\nThe behavior has changed. Recorded output:\n%s\n' "$expected" >&2; exit 1; }
