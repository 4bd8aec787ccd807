// Test data and helpers for the console tests: users who chat over real connections, and a webhook backend.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { connect } from "node:net";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import { testParams } from "./harness.mjs";

export const url = `http://${testParams.nodes[0].manager}/`;
export const TOKEN = "the-secret-token";
export const MARKUP = "<img src=x onerror=alert(1)>";
export const TEAM = { channel_id: "team", channel_type: 2 };

export const payload = (content) => Buffer.from(JSON.stringify({ type: 1, content })).toString("base64");

export async function api(path, body) {
  const response = await fetch(
    `http://${testParams.nodes[0].http}${path}`,
    body && { method: "POST", body: JSON.stringify(body) },
  );
  const responseText = await response.text();
  assert.equal(response.status, 200, `${path}: ${responseText}`);
  return JSON.parse(responseText);
}

export async function waitUntil(description, condition) {
  for (let tries = 0; !(await condition()); tries++) {
    assert.ok(tries < 900, `timed out waiting for ${description}`);
    await sleep(100);
  }
}

/** Waits until all parts of the page have loaded, and fails if one shows an error. */
export async function waitUntilLoaded(page) {
  await page.waitForFunction(() => document.querySelector("h1") && !document.querySelector("[aria-busy=true]"));
  assert.deepEqual(await page.getByRole("alert").allInnerTexts(), []);
}

export const waitForText = (within, expected) => within.getByText(expected).first().waitFor();
export const card = (page, name) => page.getByRole("article", { name, exact: true });
export const row = (within, name) => within.getByRole("row", { name }).first();

/**
 * Connects a JSON-RPC client over TCP and returns its send function. Documents are split by counting braces, which
 * works because no string in these tests contains one.
 */
async function connectClient(uid, node, { acknowledges = true } = {}) {
  const [host, port] = testParams.nodes[node % testParams.nodes.length].tcp.split(":");
  const socket = connect(port, host).setEncoding("utf8").setNoDelay().setMaxListeners(100).unref();
  const write = (document) => socket.write(JSON.stringify({ jsonrpc: "2.0", ...document }));
  let [document, depth, requestCount] = ["", 0, 0];
  socket.on("data", (chunk) => {
    for (const character of chunk) {
      document += character;
      if (character === "{") depth++;
      if (character !== "}" || --depth) continue;
      const { id, method, params, result, error } = JSON.parse(document);
      document = "";
      if (id) socket.emit(id, result ?? error);
      if (method === "recv" && acknowledges)
        write({ method: "recvack", params: { messageId: params.messageId, messageSeq: params.messageSeq } });
    }
  });
  async function request(method, params) {
    write({ id: `r${++requestCount}`, method, params });
    return (await once(socket, `r${requestCount}`, { signal: AbortSignal.timeout(60_000) }))[0];
  }
  assert.equal(
    (await request("connect", { uid, token: TOKEN, deviceId: `${uid}-phone`, deviceFlag: 0 })).reasonCode,
    1,
  );
  setInterval(() => write({ id: "ping", method: "ping" }), 30_000).unref();
  return (channelId, content, clientMsgNo) =>
    request("send", { channelId, channelType: channelId === "team" ? 2 : 1, clientMsgNo, payload: payload(content) });
}

/** Starts a webhook backend that fails requests containing `rejectText` and records the others in `accepted`. */
async function startBackend() {
  const state = { rejectText: "invoice-7", accepted: [] };
  const server = createServer(async (request, response) => {
    const call = `${request.url} ${await text(request).catch(String)}`;
    if (state.rejectText && call.includes(state.rejectText)) return response.writeHead(500).end("no such invoice");
    state.accepted.push(call);
    response.end();
  });
  server.keepAliveTimeout = 0;
  server
    .on("connection", (socket) => socket.unref())
    .listen(testParams.backendPort, "127.0.0.1")
    .unref();
  await once(server, "listening");
  return state;
}

/**
 * Creates the users, channels and messages. In the group "team", Bob receives everything, Carol is offline, Dave never
 * acknowledges, Erin joins late and Mallory is not a member.
 */
export async function createFixture() {
  const backend = await startBackend();
  await Promise.all(
    ["alice", "bob", "carol", "dave", "mallory"].map((uid) =>
      api("/user/token", { uid, token: TOKEN, device_flag: 0, device_level: 1 }),
    ),
  );
  await api("/channel", { ...TEAM, subscribers: ["alice", "bob", "carol", "dave"] });
  await Promise.all(
    Array.from({ length: 30 }, (_, n) =>
      api("/channel", {
        channel_id: `support-room-${n}`,
        channel_type: 2,
        subscribers: [`customer-${n}`],
        ban: Number(n === 2),
      }),
    ),
  );
  const [alice, bob, mallory] = await Promise.all([
    connectClient("alice", 0),
    connectClient("bob", 1),
    connectClient("mallory", 1),
    connectClient("dave", 0, { acknowledges: false }),
  ]);
  await bob("team", MARKUP);
  await api("/conversations/clearUnread", { ...TEAM, uid: "carol" });
  const lunch = (await alice("team", "Lunch at one, at the noodle place?", "lunch-1")).messageId;
  const lunchAt = Date.now();
  await api("/message/send", {
    ...TEAM,
    from_uid: "alice",
    subscribers: ["bob"],
    client_msg_no: "gift-1",
    payload: payload("Who buys Carol's present?"),
  });
  assert.equal((await mallory("team", "Cheap watches", "spam-1")).code, 3);
  await waitUntil("a later millisecond", () => Date.now() > lunchAt);
  await api("/channel/subscriber_add", { ...TEAM, subscribers: ["erin"] });
  await Promise.all(Array.from({ length: 22 }, (_, n) => alice("bob", `Build ${n + 1} has passed.`)));
  for (const [fromAlice, fromBob] of [
    ["Is the release ready?", "Yes, it went out ten minutes ago."],
    ["太好了，辛苦了！", "不客气"],
    ["I will tell the others.", "See you at lunch."],
  ]) {
    await alice("bob", fromAlice);
    await bob("alice", fromBob);
  }
  await waitUntil(
    "the lists",
    async () => (await api("/users")).items.length === 36 && (await api("/channels")).items.length === 32,
  );
  return { backend, alice, bob, mallory, lunch };
}
