#!/usr/bin/env bash
# easyjssdk 2.0.5 (npm) and wukong-easy-sdk 0.1.0 (PyPI), the JSON-RPC "Easy" SDKs of WuKongIM: the ping response.
#
# Expected: both SDKs accept the same ping response, because the newer SDK is described as following the older one.
# Actual: WuKongIM 2 responds with {"jsonrpc":"2.0","id":"..."}, without a result or an error. The JavaScript SDK
# accepts this. The Python SDK treats it as a protocol error, closes the connection and does not reconnect. It sends its
# first ping after 25 seconds, so short tests miss the problem.
# Advice: a server should include a result in every response, even if it is null. Both SDKs accept that.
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
// The server responds to a ping with the request id and the fields of `pong`. Runs the JavaScript client, then Python.
const { spawn } = require("node:child_process");
const { WebSocketServer, WebSocket } = require("ws");
globalThis.WebSocket = WebSocket;
const { WKIM } = require("easyjssdk");
let pong;
const server = new WebSocketServer({ port: 0, host: "127.0.0.1" }, async () => {
  server.on("connection", (socket) =>
    socket.on("message", (text) => {
      const { id, method } = JSON.parse(text);
      const fields = method === "ping" ? pong : { result: { reasonCode: 1 } };
      socket.send(JSON.stringify({ jsonrpc: "2.0", id, ...fields }));
    }),
  );
  const url = `ws://127.0.0.1:${server.address().port}`;
  for (pong of [{}, { result: null }]) {
    const client = WKIM.init(url, { uid: "ann", token: "t" });
    await client.connect();
    const response = client.sendRequest("ping", {}, 2000); // The SDK's timer makes this call every 25 seconds.
    console.log(JSON.stringify(pong), "JavaScript:", await response.then(() => "ok", (error) => error.message));
    client.destroy();
    const args = ["client.py", url, JSON.stringify(pong)];
    await new Promise((done) => spawn("python3", args, { stdio: "inherit" }).on("exit", done));
  }
  process.exit();
});
JS
cat > client.py <<'PY'
import asyncio, sys
from wukong_easy_sdk import AuthOptions, WKIM, WKIMError

async def main(url, pong):
    client = WKIM(url, AuthOptions(uid="bob", token="t"))
    await client.connect()
    try:
        await client.ping()
        print(pong, "Python: ok")
    except WKIMError as error:
        await asyncio.sleep(2)  # A reconnect would start after one second.
        print(pong, f"Python: {error}; reconnected: {client.is_connected}")
    await client.destroy()

asyncio.run(main(*sys.argv[1:]))
PY

expected='{} JavaScript: ok
{} Python: Response must contain result or error; reconnected: False
{"result":null} JavaScript: ok
{"result":null} Python: ok'
actual=$(PYTHONPATH=lib timeout 20 node clients.cjs 2>&1) || true
printf '%s\n' "$actual"
[ "$actual" = "$expected" ] || { printf '\nThe behavior has changed. Recorded output:\n%s\n' "$expected" >&2; exit 1; }
