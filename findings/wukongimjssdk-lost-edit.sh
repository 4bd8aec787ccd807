#!/usr/bin/env bash
# wukongimjssdk 1.4.0-beta.2 with ws 8.18.0 (npm): edits of messages in the open chat.
#
# Expected: after the SDK has read an edit from the update feed, the app shows the edited content.
# Actual: the SDK discards the edit of a message that is not in its cache, and still advances the feed cursor. If the
# RECV arrives after that read, the app keeps the original content, even after a hint with the newer version. A message
# that the device has sent does not enter the cache either, so the sender misses an edit by another device or a backend.
# Advice: a server can repeat recent updates in the feed. An app should call syncMessages after a `message_updated`
# event whose version is higher than the one that it shows.
# Observed on 2026-12-31.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
timeout 45 npm install --prefix . --silent --no-audit --no-fund --ignore-scripts \
  wukongimjssdk@1.4.0-beta.2 ws@8.18.0 || exit 2

cat > server.cjs <<'JS'
// A minimal server for one client and the group "g". The id of a message equals its seq.
const crypto = require("node:crypto");
const { WebSocketServer } = require("ws");
const SALT = "A1b2C3d4E5f6G7h8";
const text = (s) => Buffer.concat([Buffer.from([0, s.length]), Buffer.from(s)]);
const int = (bytes, n) => Buffer.from(n.toString(16).padStart(2 * bytes, "0"), "hex");
const md5 = (s) => crypto.createHash("md5").update(s).digest("hex");
const json = (content) => JSON.stringify({ type: 1, content });
const [log, feed] = [[], []];
let socket, aesKey;

function write(header, ...fields) {
  const body = Buffer.concat(fields);
  const length = body.length < 128 ? [body.length] : [body.length | 128, body.length >> 7];
  socket.send(Buffer.concat([Buffer.from([header, ...length]), body]));
}
const event = (type, data) => write(0xc0, text(""), text(type), int(8, 0), Buffer.from(JSON.stringify(data)));

function encrypt(plain) {
  const cipher = crypto.createCipheriv("aes-128-cbc", aesKey, SALT);
  return Buffer.concat([cipher.update(plain), cipher.final()]).toString("base64");
}

function onFrame(frame) {
  const [type, body] = [frame[0] >> 4, frame.subarray(frame[1] < 128 ? 2 : 3)];
  if (type === 1) {
    // CONNECT ends with the client's public key.
    const x = Buffer.from(body.subarray(-44).toString(), "base64").toString("base64url");
    const publicKey = crypto.createPublicKey({ format: "jwk", key: { kty: "OKP", crv: "X25519", x } });
    const pair = crypto.generateKeyPairSync("x25519");
    aesKey = md5(crypto.diffieHellman({ privateKey: pair.privateKey, publicKey }).toString("base64")).slice(0, 16);
    const key = pair.publicKey.export({ format: "der", type: "spki" }).subarray(-32).toString("base64");
    write(0x21, int(1, 5), int(8, 0), int(1, 1), text(key), text(SALT), int(8, 0));
  } else if (type === 3) {
    // SEND begins with setting, clientSeq.
    const seq = exports.store("ann");
    write(0x40, int(8, seq), body.subarray(1, 5), int(4, seq), int(1, 1));
  } else if (type === 12) event("message_updates.ready", { enabled: true });
}

exports.listen = () =>
  new Promise((ready) => {
    const server = new WebSocketServer({ port: 0, host: "127.0.0.1" }, () => ready(server.address().port));
    server.on("connection", (accepted) => (socket = accepted.on("message", onFrame)));
  });
exports.store = (from_uid) => {
  const seq = log.length + 1;
  return log.push({ message_id: `${seq}`, message_seq: seq, from_uid, version: "0", payload: btoa(json("original")) });
};
exports.edit = (seq) => feed.push(Object.assign(log[seq - 1], { version: "1", payload: btoa(json("edited")) }));
exports.hint = (seq) => {
  const message = { message_id: `${seq}`, message_seq: `${seq}`, version: "1" };
  event("message_updated", { channel_id: "g", channel_type: 2, ...message });
};
exports.recv = (seq) => {
  const payload = encrypt(json("original"));
  const msgKey = md5(encrypt([seq, seq, `m${seq}`, 0, "bob", "g", 2, payload].join("")));
  const head = [int(1, 0), text(msgKey), text("bob"), text("g"), int(1, 2), int(4, 0), text(`m${seq}`)];
  write(0x50, ...head, int(8, seq), int(4, seq), int(4, 0), Buffer.from(payload));
};
exports.feedReads = 0;
exports.transport = async (path, { update_cursor: cursor }) => {
  const respond = (body) => ({ status: 200, contentEpoch: "1", body });
  if (path === "/conversation/sync") return respond([]);
  if (path === "/channel/messagesync") return respond({ messages: log });
  exports.feedReads++;
  const updates = cursor ? feed.slice(Number(cursor)) : [];
  return respond({ updates, next_update_cursor: `${feed.length}`, more: false, reset_required: !cursor });
};
JS
cat > app.cjs <<'JS'
const print = console.log;
console.log = () => {}; // Suppress the SDK's log output.
globalThis.WebSocket = require("ws");
const { WKSDK, Channel, Conversation, MessageText, SyncOptions, installMessageEditing } = require("wukongimjssdk");
const server = require("./server.cjs");

async function until(condition) {
  while (!condition()) await new Promise((resume) => setTimeout(resume, 10));
}
async function hintAndAwaitFeedRead(seq) {
  const reads = server.feedReads;
  server.hint(seq);
  await until(() => server.feedReads > reads);
}

(async () => {
  const [sdk, channel, shown] = [WKSDK.shared(), new Channel("g", 2), new Map()];
  const show = (message) => shown.set(message.messageSeq, message.content.text);
  Object.assign(sdk.config, { addr: `ws://127.0.0.1:${await server.listen()}`, uid: "ann", token: "t" });
  installMessageEditing(sdk, { transport: server.transport, onError: print });
  sdk.chatManager.addMessageListener(show);
  sdk.chatManager.addMessageUpdateListener((messages) => messages.forEach(show));
  sdk.connect();
  await until(() => sdk.messageUpdateManager.hintsReady);
  sdk.conversationManager.openConversation = Object.assign(new Conversation(), { channel });
  await sdk.chatManager.syncMessages(channel, new SyncOptions());
  await until(() => server.feedReads === 2);

  const sent = await sdk.chatManager.send(new MessageText("original"), channel);
  const ack = await new Promise((resume) => sdk.chatManager.addMessageStatusListener(resume));
  show(Object.assign(sent, { messageID: ack.messageID.toString(), messageSeq: ack.messageSeq }));
  const [own, early, late, last] = [ack.messageSeq, server.store("bob"), server.store("bob"), server.store("bob")];
  server.recv(early);
  [own, early, late].forEach(server.edit);
  await hintAndAwaitFeedRead(own);
  // The SDK refreshes the last message of a conversation separately, so none of the edited messages is the last one.
  [late, last].forEach(server.recv);
  for (const seq of [early, late]) await hintAndAwaitFeedRead(seq);
  print(`received before the feed read: ${shown.get(early)}`);
  print(`received after the feed read: ${shown.get(late)}`);
  print(`sent by this device: ${shown.get(own)}`);
  await sdk.chatManager.syncMessages(channel, new SyncOptions());
  print(`after syncMessages: ${[early, late, own].map((seq) => shown.get(seq)).join(", ")}`);
  process.exit();
})();
JS

expected='received before the feed read: edited
received after the feed read: original
sent by this device: original
after syncMessages: edited, edited, edited'
actual=$(timeout 10 node app.cjs 2>&1) || true
printf '%s\n' "$actual"
[ "$actual" = "$expected" ] || { printf '\nThe behavior has changed. Recorded output:\n%s\n' "$expected" >&2; exit 1; }
