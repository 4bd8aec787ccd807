#!/usr/bin/env bash
# easyjssdk 2.0.5 with ws 8.18.0 (npm), on Node.js without a built-in WebSocket (before version 22, or disabled).
#
# Expected: the SDK uses the installed ws package, which its package.json lists as an optional dependency.
# Actual: this works with `node -e` and in the REPL, but not in a script file. The SDK calls `require` inside
# `new Function()`, which sees only globals, and `require` is a global only in those two modes. The error message
# advises installing ws although it is installed.
# Advice: in a bot or test client, set globalThis.WebSocket = require("ws") before connect(). Test the code in a file,
# not on the command line.
# Observed on 2026-12-18.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
timeout 50 npm install --prefix . --silent --no-audit --no-fund --ignore-scripts easyjssdk@2.0.5 ws@8.18.0 || exit 2

cat > connect.cjs <<'JS'
const { WebSocketServer } = require("ws");
const { WKIM } = require("easyjssdk");
const server = new WebSocketServer({ port: 0, host: "127.0.0.1" }, () => {
  server.on("connection", (socket) => {
    socket.on("message", (text) =>
      socket.send(JSON.stringify({ id: JSON.parse(text).id, result: { reasonCode: 1 } })),
    );
  });
  const client = WKIM.init(`ws://127.0.0.1:${server.address().port}`, { uid: "ann", token: "t" });
  client
    .connect()
    .then(() => console.log("connected"), (error) => console.log(error.message))
    .then(() => process.exit());
});
JS

expected="node -e: connected
node FILE: WebSocket is not available in this environment. Install 'ws' package for Node.js."
actual="node -e: $(timeout 10 node --no-experimental-websocket -e "$(cat connect.cjs)" 2>&1 || true)
node FILE: $(timeout 10 node --no-experimental-websocket connect.cjs 2>&1 || true)"
printf '%s\n' "$actual"
[ "$actual" = "$expected" ] || { printf '\nThe behavior has changed. Recorded output:\n%s\n' "$expected" >&2; exit 1; }
