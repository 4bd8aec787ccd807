#!/usr/bin/env bash
# wukongimjssdk 1.3.5 with ws 8.18.0 (npm): sending immediately after connect().
#
# Expected: a message that is sent while the SDK is connecting is queued and transmitted once.
# Actual: it is transmitted twice with the same clientMsgNo, because it is in two queues. One is flushed on CONNACK, the
# other by a 100 ms timer. If CONNACK takes longer, the timer's copy is sent first, encoded for an older protocol
# version than CONNECT announced: the four bytes of Expire are missing. On a slow network, a strict server therefore
# closes the connection, and the client reconnects after 3 s.
# Advice: a server should drop a SEND that decodes only without Expire, because the valid copy follows. It should also
# always deduplicate by clientMsgNo, not only after a reconnect.
# Observed on 2026-12-18.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
timeout 50 npm install --prefix . --silent --no-audit --no-fund --ignore-scripts wukongimjssdk@1.3.5 ws@8.18.0 || exit 2

cat > server.cjs <<'JS'
// A minimal server. Responds to CONNECT (type 1) with CONNACK after `delay` ms, and passes other frames to `onFrame`.
const crypto = require("node:crypto");
const { WebSocketServer } = require("ws");
const text = (s) => Buffer.concat([Buffer.from([0, s.length]), Buffer.from(s)]);

exports.listen = (delay, onFrame) =>
  new Promise((ready) => {
    const server = new WebSocketServer({ port: 0, host: "127.0.0.1" }, () => ready(server.address().port));
    server.on("connection", (socket) =>
      socket.on("message", (bytes) => {
        for (const [type, body] of frames(bytes)) {
          if (type === 1) setTimeout(() => socket.send(connack()), delay);
          else onFrame(type, body);
        }
      }),
    );
  });

function* frames(bytes) {
  for (let offset = 0; offset < bytes.length; ) {
    const type = bytes[offset++] >> 4;
    let length = 0;
    for (let shift = 0, more = true; more; shift += 7) {
      more = bytes[offset] > 127;
      length |= (bytes[offset++] & 127) << shift;
    }
    yield [type, bytes.subarray(offset, offset + length)];
    offset += length;
  }
}

function connack() {
  const key = crypto.generateKeyPairSync("x25519").publicKey.export({ format: "der", type: "spki" }).subarray(-32);
  const [version, timeDiff, success, nodeId] = [Buffer.from([5]), Buffer.alloc(8), Buffer.from([1]), Buffer.alloc(8)];
  const [serverKey, salt] = [text(key.toString("base64")), text("A1b2C3d4E5f6G7h8")];
  const body = Buffer.concat([version, timeDiff, success, serverKey, salt, nodeId]);
  return Buffer.concat([Buffer.from([0x21, body.length]), body]);
}
JS
cat > send.cjs <<'JS'
const print = console.log;
console.log = () => {}; // Suppress the SDK's log output.
globalThis.WebSocket = require("ws");
const { WKSDK, Channel, MessageText } = require("wukongimjssdk");

(async () => {
  const sdk = WKSDK.shared();
  const sends = [];
  const port = await require("./server.cjs").listen(500, (type, body) => {
    if (type !== 3) return; // SEND begins with setting, clientSeq, clientMsgNo.
    const number = body.toString("latin1", 7, 7 + body.readUInt16BE(5));
    sends.push({ number, early: !sdk.connectManager.connected(), length: body.length });
  });
  Object.assign(sdk.config, { addr: `ws://127.0.0.1:${port}`, uid: "ann", token: "t" });
  sdk.connect();
  sdk.chatManager.send(new MessageText("hello"), new Channel("bob", 1));
  setTimeout(() => {
    print(`messages: ${new Set(sends.map(({ number }) => number)).size}`);
    for (const { early, length } of sends) print(`sent ${early ? "before" : "after"} CONNACK in ${length} bytes`);
    process.exit();
  }, 1500);
})();
JS

expected='messages: 1
sent before CONNACK in 127 bytes
sent after CONNACK in 131 bytes'
actual=$(timeout 10 node send.cjs 2>&1) || true
printf '%s\n' "$actual"
[ "$actual" = "$expected" ] || { printf '\nThe behavior has changed. Recorded output:\n%s\n' "$expected" >&2; exit 1; }
