#!/usr/bin/env bash
# easyjssdk 2.0.5 (npm) and wukong-easy-sdk 0.1.0 (PyPI): receiving a message whose payload is plain text, not JSON.
#
# Expected: the listener receives the text, or its bytes.
# Actual: both SDKs deliver the Base64 text from the wire, so "hello" arrives as aGVsbG8=. The Python SDK also tries to
# parse the Base64 text as JSON before decoding it. As a result, a message that consists of the Chinese character U+7FBD
# arrives as the number 5769, and about 80 other Chinese characters arrive as other numbers.
# Advice: a backend should send only JSON objects, although the API accepts any bytes. A listener must check the type of
# the payload.
# Observed on 2026-12-18.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
timeout 50 npm install --prefix . --silent --no-audit --no-fund --ignore-scripts easyjssdk@2.0.5 ws@8.18.0 || exit 2
PIP_ROOT_USER_ACTION=ignore timeout 50 \
    python3 -m pip install -q --disable-pip-version-check --no-warn-conflicts --target lib \
    wukong-easy-sdk==0.1.0 websockets==15.0.1 || exit 2

cat > clients.cjs <<'JS'
// The server sends two messages after CONNECT. Runs the JavaScript client, then the Python client.
const { spawn } = require("node:child_process");
const { WebSocketServer, WebSocket } = require("ws");
globalThis.WebSocket = WebSocket;
const { WKIM, WKIMEvent } = require("easyjssdk");
const texts = ["hello", "\u7fbd"];
const recv = (text, index) => ({
  jsonrpc: "2.0",
  method: "recv",
  params: {
    header: {}, messageId: `${index + 1}`, messageSeq: index + 1, timestamp: 1700000000,
    channelId: "ann", channelType: 1, fromUid: "ann", payload: Buffer.from(text).toString("base64"),
  },
});
const server = new WebSocketServer({ port: 0, host: "127.0.0.1" }, async () => {
  server.on("connection", (socket) =>
    socket.once("message", (text) => {
      socket.send(JSON.stringify({ jsonrpc: "2.0", id: JSON.parse(text).id, result: { reasonCode: 1 } }));
      setTimeout(() => texts.map(recv).forEach((message) => socket.send(JSON.stringify(message))), 200);
    }),
  );
  const url = `ws://127.0.0.1:${server.address().port}`;
  const client = WKIM.init(url, { uid: "bob", token: "t" });
  client.on(WKIMEvent.Message, ({ payload }) => console.log("JavaScript:", typeof payload, payload));
  await client.connect();
  await new Promise((done) => setTimeout(done, 600));
  client.destroy();
  spawn("python3", ["client.py", url], { stdio: "inherit" }).on("exit", () => process.exit());
});
JS
cat > client.py <<'PY'
import asyncio, sys
from wukong_easy_sdk import AuthOptions, WKIM

async def main(url):
    client = WKIM(url, AuthOptions(uid="bob", token="t"))
    client.on("message", lambda m: print("Python:", type(m["payload"]).__name__, m["payload"]))
    await client.connect()
    await asyncio.sleep(1)
    await client.destroy()

asyncio.run(main(sys.argv[1]))
PY

expected='JavaScript: string aGVsbG8=
JavaScript: string 5769
Python: str aGVsbG8=
Python: int 5769'
actual=$(PYTHONPATH=lib timeout 20 node clients.cjs 2>&1) || true
printf '%s\n' "$actual"
[ "$actual" = "$expected" ] || { printf '\nThe behavior has changed. Recorded output:\n%s\n' "$expected" >&2; exit 1; }
