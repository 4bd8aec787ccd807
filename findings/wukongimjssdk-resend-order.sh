#!/usr/bin/env bash
# wukongimjssdk 1.3.5 with ws 8.18.0 (npm): messages that the user writes while offline.
#
# Expected: after the next login, the SDK sends the waiting messages in the order in which they were written.
# Actual: it sorts their client seqs as strings, so 10 precedes 2 and 9. The server stores the messages in that order.
# Two waiting messages are enough if they are the ninth and the tenth since the page was loaded.
# Advice: keep your own queue, or start chatManager.clientSeq at 1000000000, so that all seqs have the same length.
# Observed on 2027-01-02.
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
  const [written, received] = [new Map(), []];
  const port = await require("./server.cjs").listen(0, (type, body) => {
    if (type !== 3) return; // SEND begins with setting, clientSeq, clientMsgNo.
    received.push(written.get(body.toString("latin1", 7, 7 + body.readUInt16BE(5))));
    if (received.length < written.size) return;
    print(`written: ${[...written.values()].join(" ")}\nreceived: ${received.join(" ")}`);
    process.exit();
  });
  Object.assign(sdk.config, { addr: `ws://127.0.0.1:${port}`, uid: "ann", token: "t" });
  await new Promise((connected) => {
    sdk.connectManager.addConnectStatusListener(connected);
    sdk.connect();
  });
  sdk.disconnect();
  for (const text of "abcdefghijkl") {
    const message = await sdk.chatManager.send(new MessageText(text), new Channel("bob", 1));
    written.set(message.clientMsgNo, text);
  }
  setTimeout(() => sdk.connect(), 2000);
})();
JS

expected='written: a b c d e f g h i j k l
received: a j k l b c d e f g h i'
actual=$(timeout 10 node send.cjs 2>&1) || true
printf '%s\n' "$actual"
[ "$actual" = "$expected" ] || { printf '\nThe behavior has changed. Recorded output:\n%s\n' "$expected" >&2; exit 1; }
