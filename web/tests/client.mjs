// Tests the package in web/client with the real SDK, in Node.js. `testParams.sdk` is the name of the SDK's package.

import assert from "node:assert/strict";
import { createHmac, randomUUID } from "node:crypto";
import { createRequire } from "node:module";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { build } from "vite";
import WebSocket from "ws";
import { api, disablePolling, sendViaApi } from "./chat-helpers.mjs";
import { eventually, testParams } from "./harness.mjs";

const lib = { entry: fileURLToPath(new URL("../client/src/index.ts", import.meta.url)), formats: ["es"] };
const [{ output }] = await build({
  logLevel: "warn",
  build: { write: false, minify: false, lib: { ...lib, fileName: "client" } },
});
const code = Buffer.from(`${output[0].code}\n//# sourceURL=client.js`).toString("base64");
const { ChatClient } = await import(`data:text/javascript;base64,${code}`);

disablePolling();
const print = console.log;
console.log = () => {}; // The SDK logs every frame.
const sdk = createRequire(import.meta.url)(testParams.sdk);
const im = sdk.WKSDK.shared();

/** The sockets and the responses of the running test. */
let sockets, responses;
globalThis.WebSocket = class extends WebSocket {
  constructor(url) {
    super(url);
    sockets.push(this);
  }
};
const realFetch = fetch;
globalThis.fetch = async (url, request) => {
  const response = await realFetch(url, request);
  responses.push({ url, body: await response.clone().json() });
  return response;
};
const responsesOf = (path) => responses.filter(({ url }) => url === testParams.apiUrl + path).map(({ body }) => body);

function jwt(sub, seconds = 3600) {
  const encode = (value) => Buffer.from(JSON.stringify(value)).toString("base64url");
  const now = Math.floor(Date.now() / 1000);
  const claims = { sub, iat: Math.min(now, now + seconds - 1), exp: now + seconds };
  const signed = `${encode({ alg: "HS256" })}.${encode(claims)}`;
  return `${signed}.${createHmac("sha256", testParams.secret).update(signed).digest("base64url")}`;
}

const text = (content) => ({ type: 1, content });
const texts = ({ stored }) => stored.map(({ payload, isRecalled }) => (isRecalled ? "recalled" : payload.content));
const expectTexts = (conversation, expected) => eventually(() => assert.deepEqual(texts(conversation), expected));
const recall = (login_uid, { id }) =>
  api("/message/recall", { login_uid, channel_id: "bob", channel_type: 1, message_id: id });

async function catchUp(client) {
  let isCaughtUp = false;
  client.onCaughtUp = () => (isCaughtUp = true);
  await client.connect();
  await eventually(() => assert.ok(isCaughtUp));
}

let users = 0;

/** Runs `body(client, chatWithBob)` as a new user, who is not connected yet. `options(uid)` overrides options. */
async function test(name, body, options) {
  print(name);
  [sockets, responses] = [[], []];
  const [uid, errors] = [`user${++users}`, []];
  const { wsUrl, apiUrl } = testParams;
  const client = new ChatClient(sdk, { wsUrl, apiUrl, uid, token: jwt(uid), ...options?.(uid) });
  client.onError = (error) => errors.push(error);
  await body(client, client.conversation({ id: "bob", type: 1 }));
  client.close();
  assert.deepEqual(errors, []);
}

await test("a backend's recall reaches the device that sent the message", async (client, chat) => {
  await client.open(chat);
  await catchUp(client);
  await client.send(chat, text("by the client"));
  await im.chatManager.send(new sdk.MessageText("by the SDK"), new sdk.Channel("bob", 1));
  await expectTexts(chat, ["by the client", "by the SDK"]);
  for (const message of chat.stored) await recall(client.uid, message);
  await expectTexts(chat, ["recalled", "recalled"]);
});

await test("a late push of an edited message keeps the edit and the older messages", async (client, chat) => {
  const notes = await sendNotes(client.uid, 33);
  await client.open(chat);
  await catchUp(client);
  await client.sync.loadOlder(chat);
  sockets[0].pause();
  await sendViaApi("bob", client.uid, text("old"));
  const { messages, epoch } = await client.api.history(chat);
  await api("/message/update", {
    login_uid: "bob",
    channel_id: client.uid,
    channel_type: 1,
    message_id: messages.at(-1).id,
    expected_version: "0",
    expected_content_epoch: epoch,
    request_id: "edit",
    payload: btoa(JSON.stringify(text("new"))),
  });
  await client.sync.onMessageUpdated(chat, 34);
  sockets[0].resume();
  await eventually(() => assert.equal(texts(chat).at(-1), "new"));
  assert.deepEqual(texts(chat), [...notes, "new"]);
});

for (const isLoaded of [true, false]) {
  await test(`a late push does not restore a deleted message (history loaded: ${isLoaded})`, async (client, chat) => {
    await sendViaApi("bob", client.uid, text("first"));
    if (isLoaded) await client.open(chat);
    await catchUp(client);
    const arrived = [];
    client.onMessage = (_, { payload }) => arrived.push(payload.content);
    sockets[0].pause();
    await sendViaApi("bob", client.uid, text("deleted"));
    await api("/message/delete", { login_uid: "bob", channel_id: client.uid, channel_type: 1, message_seqs: [2] });
    await client.sync.load(chat);
    await sendViaApi("bob", client.uid, text("last"));
    sockets[0].resume();
    await expectTexts(chat, ["first", "last"]);
    // A deletion from before the first load is known only after the push.
    if (isLoaded) assert.ok(!arrived.includes("deleted"));
  });
}

await test("a burst of hints queues one task", async (client, chat) => {
  const names = new Set();
  client.sync.enqueue = async (_, name) => names.add(name);
  await Promise.all([1, 2, 3].map((seq) => client.sync.onMessageUpdated(chat, seq)));
  assert.equal(names.size, 1);
});

async function sendNotes(to, length) {
  const notes = Array.from({ length }, (_, n) => `note ${n}`);
  for (const content of notes) await sendViaApi("bob", to, text(content));
  return notes;
}

await test("pushes that overtake a history response are not taken for a gap", async (client, chat) => {
  await client.open(chat);
  await catchUp(client);
  let notes;
  client.api.history = async () => {
    delete client.api.history;
    const page = await client.api.history(chat);
    notes = await sendNotes(client.uid, 33);
    await expectTexts(chat, notes);
    return page;
  };
  await client.sync.load(chat);
  responses = [];
  await client.sync.load(chat);
  assert.deepEqual(texts(chat), notes);
  assert.ok(responsesOf("/channel/messagesync").every(({ messages }) => messages.at(-1).message_seq === 33));
});

/** Opens the chat, lets Bob start a stream, and returns a function that sends an event of it. */
async function startStream(client, chat) {
  await client.open(chat);
  await catchUp(client);
  await sendViaApi("bob", client.uid, text(""), { client_msg_no: "answer", is_stream: 1 });
  await expectTexts(chat, [""]);
  const stream = { from_uid: "bob", channel_id: client.uid, channel_type: 1, client_msg_no: "answer" };
  return (event_type, payload) => api("/message/event", { ...stream, event_id: randomUUID(), event_type, payload });
}

const delta = (delta) => ["stream.delta", { kind: "text", delta }];
const streamOf = ({ stored: [{ streamText, stream }] }) => [streamText, stream];
const expectStream = (chat, text, state = "open") => eventually(() => assert.deepEqual(streamOf(chat), [text, state]));

for (const state of ["open", "ended"]) {
  await test(`an older history keeps the text of a stream that is ${state}`, async (client, chat) => {
    const send = await startStream(client, chat);
    client.api.history = async () => {
      delete client.api.history;
      const page = await client.api.history(chat);
      await send(...delta("你好"));
      if (state === "ended") await send("stream.close", { snapshot: { kind: "text", text: "你好" } });
      await expectStream(chat, "你好", state);
      return page;
    };
    chat.cursor = ""; // The history then replaces the cached messages.
    await client.sync.load(chat);
    assert.deepEqual(streamOf(chat), ["你好", state]);
  });
}

await test("a delta that the history already has is not repeated", async (client, chat) => {
  const send = await startStream(client, chat);
  sockets[0].pause();
  await send(...delta("你好"));
  await client.sync.load(chat);
  await expectStream(chat, "你好");
  await send(...delta("，世界"));
  sockets[0].resume();
  await expectStream(chat, "你好，世界");
});

await test("a lost delta is read from the history", async (client, chat) => {
  const send = await startStream(client, chat);
  chat.applyStreamEvent = () => delete chat.applyStreamEvent;
  for (const part of ["一", "二", "三"]) await send(...delta(part));
  await expectStream(chat, "一二三");
});

await test("the history replaces a streamed text after a lost snapshot", async (client, chat) => {
  const send = await startStream(client, chat);
  await send(...delta("你好，世界"));
  await expectStream(chat, "你好，世界");
  chat.applyStreamEvent = () => true;
  await send("stream.snapshot", { kind: "text", text: "你好" });
  await client.sync.load(chat);
  assert.deepEqual(streamOf(chat), ["你好", "open"]);
});

await test("a history response that overtakes a page of pushes keeps the older messages", async (client, chat) => {
  await sendViaApi("bob", client.uid, text("old"));
  await client.sync.load(chat);
  const notes = await sendNotes(client.uid, 33);
  await client.sync.load(chat);
  assert.deepEqual(texts(chat), ["old", ...notes]);
});

await test("a late push of an old message does not hide the messages after it", async (client, chat) => {
  const notes = await sendNotes(client.uid, 33);
  await client.sync.load(chat);
  chat.add((await client.api.history(chat, 2)).messages.at(-1));
  await client.sync.loadOlder(chat);
  assert.deepEqual(texts(chat), notes);
});

await test("subscribing before an unsubscribe is acknowledged works, also after a reconnect", async (client) => {
  await api("/channel", { channel_id: "room", channel_type: 9, allow_stranger: 1, subscribers: ["host"] });
  const [room, pushed] = [client.conversation({ id: "room", type: 9 }), []];
  const listener = ({ content }) => pushed.push(content.text);
  im.chatManager.addMessageListener(listener);
  async function expectPush(content) {
    await sendViaApi("host", "room", text(content), { channel_type: 9 });
    await eventually(() => assert.equal(pushed.at(-1), content));
  }
  await catchUp(client);
  await client.follow(room);
  await Promise.all([client.unfollow(room), client.follow(room)]);
  await expectPush("one");
  client.disconnect();
  await catchUp(client);
  await expectPush("two");
  await expectTexts(room, ["one", "two"]);
  await assert.rejects(client.follow(client.conversation({ id: "missing", type: 9 })), /reason code/);
  im.chatManager.removeMessageListener(listener);
});

await test("messages from before the login are stored once and in order", async (client, chat) => {
  const expected = Array.from({ length: 12 }, (_, n) => `note ${n}`);
  for (const content of expected) await client.send(chat, text(content));
  await client.open(chat);
  await catchUp(client);
  await expectTexts(chat, expected);
});

await test("payloads that the SDK cannot parse arrive", async (client, chat) => {
  const payloads = [];
  client.onMessage = (_, { payload }) => payloads.push(payload);
  await catchUp(client);
  for (const bytes of ["plain", "null", "\xff"]) {
    await sendViaApi("bob", client.uid, "", { payload: btoa(bytes), header: { red_dot: 1 } });
  }
  await eventually(() => assert.deepEqual(payloads, ["plain", null, ""]));
  await sendViaApi("bob", client.uid, text("x".repeat(200_000)));
  await eventually(() => assert.equal(chat.stored.at(-1).payload.content.length, 200_000));
});

await test("a disconnect during the wait for a reconnect does not prevent later reconnects", async (client) => {
  await catchUp(client);
  sockets[0].terminate();
  await eventually(() => assert.equal(client.status, "connecting"));
  client.disconnect();
  await catchUp(client);
  sockets.at(-1).terminate();
  await eventually(() => assert.deepEqual([sockets.length, client.status], [3, "online"]));
});

await test(
  "an expired JWT is replaced before the login, and the next one on the open connection",
  async (client, chat) => {
    await client.open(chat);
    await catchUp(client);
    await client.send(chat, text("hello"));
    await eventually(() => assert.deepEqual(responsesOf("/session/renew"), [{ renewed: true }]));
    await recall(client.uid, chat.stored[0]);
    await expectTexts(chat, ["recalled"]);
    assert.equal(sockets.length, 1);
  },
  (uid) => {
    const lifetimes = [6];
    return { token: jwt(uid, -3600), renewToken: async () => jwt(uid, lifetimes.pop()) };
  },
);

await test(
  "requests with an expired JWT share one renewal",
  async (client, chat) => void (await Promise.all([client.api.history(chat), client.api.settings("")])),
  (uid) => {
    const tokens = [jwt(uid)];
    return { token: jwt(uid, -3600), renewToken: () => sleep(10, tokens.pop() ?? assert.fail("renewed twice")) };
  },
);

await test(
  "a renewal that hangs does not block the next one",
  async (client, chat) => {
    const start = setTimeout;
    globalThis.setTimeout = (action) => start(action);
    const renewal = client.token.renew().catch(({ code }) => code);
    globalThis.setTimeout = start;
    assert.equal(await Promise.race([renewal, sleep(50)]), "unreachable");
    await client.api.history(chat);
  },
  (uid) => {
    const tokens = [jwt(uid), new Promise(() => {})];
    return { token: jwt(uid, -3600), renewToken: async () => tokens.pop() };
  },
);

await test("the SDK's own methods read the list and the history, and report reads", async (client) => {
  for (const content of ["one", "two"]) await sendViaApi("a-b", client.uid, text(content));
  const list = async () =>
    (await im.conversationManager.sync()).map(({ channel, unread, lastMessage }) => [
      channel.channelID,
      unread,
      lastMessage.content.text,
    ]);
  await eventually(async () => assert.deepEqual(await list(), [["a-b", 2, "two"]]));
  const channel = new sdk.Channel("a-b", 1);
  const messages = await im.chatManager.syncMessages(channel, new sdk.SyncOptions());
  assert.deepEqual(
    messages.map(({ content }) => content.text),
    ["one", "two"],
  );
  im.receiptManager.addReceiptMessages(channel, messages.slice(0, 1));
  await eventually(async () => assert.deepEqual(await list(), [["a-b", 1, "two"]]));
});

await test("reads use the connection, and HTTP without one or after a failure", async (client) => {
  // The long name needs a frame whose length has two bytes.
  const chat = { id: "李".repeat(40), type: 1 };
  for (const content of "1234") await sendViaApi(chat.id, client.uid, text(content));
  const markRead = async (seq) => {
    await client.api.markRead(chat, seq);
    const [{ unread }] = await api("/conversation/sync", { uid: client.uid, msg_count: 1 });
    return [unread, responsesOf("/conversations/read").length];
  };
  assert.deepEqual(await markRead(1), [3, 1]);
  await catchUp(client);
  assert.deepEqual(await markRead(2), [2, 1]);
  await assert.rejects(client.api.markRead({ id: "invented", type: 2 }, 1), { code: "channel_not_accessible" });
  assert.deepEqual(await markRead(3), [1, 3]);
  client.disconnect();
  await catchUp(client);
  assert.deepEqual(await markRead(4), [0, 3]);
});

await test("a reconnect reads only the changed conversations", async (client) => {
  const list = () => client.conversations.map((each) => [each.id, each.unread, ...texts(each)].join(" "));
  const change = (route, channel_id, fields) =>
    api(`/conversations/${route}`, { uid: client.uid, channel_id, channel_type: 1, ...fields });
  for (const from of ["same", "read", "deleted", "marked"]) await sendViaApi(from, client.uid, text("hi"));
  await catchUp(client);
  await client.open(client.conversation({ id: "marked", type: 1 }));
  client.current = undefined;
  await client.syncConversations();
  assert.deepEqual(list(), ["marked 0 hi", "deleted 1 hi", "read 1 hi", "same 1 hi"]);
  client.disconnect();
  await change("clearUnread", "read");
  await change("delete", "deleted");
  await change("setUnread", "marked", { unread: 1 });
  responses = [];
  await catchUp(client);
  assert.deepEqual(list(), ["marked 1 hi", "read 0 hi", "same 1 hi"]);
  assert.ok(
    responsesOf("/conversation/sync")
      .flat()
      .every(({ channel_id }) => channel_id !== "same"),
  );
});

await test("only 100 conversations keep their history", async (client) => {
  client.api.updates = async () => ({ reset_required: true, next_update_cursor: "1" });
  client.api.reactions = async () => ({ latest_cursor: "1" });
  client.api.history = async () => ({ messages: [], totals: [], hasOlder: false });
  const chats = Array.from({ length: 102 }, (_, n) => client.conversation({ id: `peer${n}`, type: 1 }));
  client.current = chats[0];
  for (const chat of chats) await client.sync.load(chat);
  await sleep(0);
  const dropped = chats.filter(({ cursor }) => !cursor);
  assert.deepEqual(dropped, chats.slice(1, 3));
});

await test("a truncated list is continued at once", async (client) => {
  const entries = Array.from({ length: 10_001 }, (_, n) => ({
    channel_id: `peer${n}`,
    channel_type: 1,
    version_str: String(n + 1),
    recents: [],
  }));
  client.api.call = async (_, { version }) => ({
    data: entries.slice(Number(version)).slice(0, 10_000),
    headers: new Headers(version === "0" ? { "X-WK-Truncated": "true" } : {}),
  });
  await client.syncConversations();
  assert.equal(client.conversations.length, entries.length);
});

await test(
  "the client catches up after renewToken has failed",
  async (client) => {
    const causes = [];
    client.onError = ({ cause }) => causes.push(cause?.message);
    client.api.settings = (cursor) => {
      delete client.api.settings;
      client.token.value = jwt(client.uid, -3600);
      return client.api.settings(cursor).finally(() => client.token.set(jwt(client.uid)));
    };
    await catchUp(client);
    assert.deepEqual(causes, ["login service is down"]);
  },
  () => ({ renewToken: () => assert.fail("login service is down") }),
);

await test("unsent messages are limited", async (client, chat) => {
  for (let n = 0; n < 200; n++) await client.send(chat, n);
  await assert.rejects(client.send(chat, 200), { code: "rate_limited" });
  chat.messages[0].failure = "no_response";
  await client.send(chat, 200);
  assert.deepEqual([chat.messages.length, chat.messages[0].payload], [200, 1]);
});

await test("a full cache drops the oldest messages, and scrolling back reads them again", async (client, chat) => {
  const notes = await sendNotes(client.uid, 3);
  await client.sync.load(chat);
  for (let seq = 4; seq <= 1002; seq++) chat.add({ from: "bob", clientMsgNo: `${seq}`, seq, payload: text("") });
  assert.deepEqual([chat.messages.length, chat.hasOlder], [1000, true]);
  await client.sync.loadOlder(chat);
  assert.deepEqual([texts(chat).slice(0, 3), chat.hasOlder], [notes, false]);
});

await test(
  "the SDK's providers return profiles, members and mentions",
  async (client) => {
    await catchUp(client);
    await client.profiles.set({ name: "Ann" });
    const group = await client.groups.create(["bob", "cat"], { name: "Team" });
    const [channel, { channelManager, reminderManager }] = [new sdk.Channel(group.id, group.type), im];
    await channelManager.fetchChannelInfo(channel);
    assert.equal(channelManager.getChannelInfo(channel).title, "Team");
    assert.deepEqual(await client.profiles.online([client.uid, "cat"]), [client.uid]);

    await channelManager.syncSubscribes(channel);
    await client.groups.remove(group, ["cat"]);
    await client.groups.setRole(group, "bob", 2);
    await client.groups.ban(group, ["cat"]);
    const link = await client.groups.createLink(group, { uses: 3 });
    assert.equal((await client.groups.preview(link)).name, "Team");
    const { banned, links } = await client.groups.moderation(group);
    assert.deepEqual([banned, links.map(({ uses }) => uses)], [["cat"], [3]]);
    assert.deepEqual(await client.groups.invitations(), []);
    await channelManager.syncSubscribes(channel);
    assert.deepEqual(
      channelManager
        .getSubscribes(channel)
        .map(({ name, role }) => `${name} ${role}`)
        .sort(),
      ["Ann 1", "bob 2"],
    );

    await sendViaApi(
      "bob",
      group.id,
      { ...text("Look"), mention: { uids: [client.uid] } },
      { channel_type: 2, header: { red_dot: 1 } },
    );
    const waiting = () => reminderManager.sync().then(() => reminderManager.reminders.filter(({ done }) => !done));
    // The group's first three messages are the notices of its changes.
    await eventually(async () => assert.equal((await waiting())[0].messageSeq, 4));
    await reminderManager.done((await waiting()).map(({ reminderID }) => reminderID));
    assert.deepEqual(await waiting(), []);

    await assert.rejects(client.files.upload(group, new Blob(["a"])), { code: "files_disabled" });
    await assert.rejects(client.groups.leave(group), { code: "owner_must_transfer" });
    await client.groups.disband(group);
    assert.deepEqual(await client.groups.list(), []);
  },
  () => ({ features: ["profiles", "groups", "blocking", "online"] }),
);

await test("reports reach the queue", async (client, chat) => {
  await sendViaApi("bob", client.uid, text("Cheap watches"));
  await client.sync.load(chat);
  await client.reports.message(chat, chat.stored[0].id, "spam");
  await client.reports.user("bob");
  await assert.rejects(client.reports.user(client.uid), { code: "not_reportable" });
  const { items } = await (await realFetch(`http://${testParams.api}/reports`)).json();
  assert.deepEqual(
    items.map(({ reported_uid, reason, payload }) => [reported_uid, reason, atob(payload)]),
    [
      ["bob", "spam", JSON.stringify(text("Cheap watches"))],
      ["bob", "", ""],
    ],
  );
});

await test(
  "names that look alike get their IDs, and a partner's new name arrives",
  async (client) => {
    await catchUp(client);
    const twin = { id: `twin-${client.uid}`, type: 1 };
    const rename = (name) => api("/profile/set", { login_uid: twin.id, name });
    await sendViaApi(twin.id, client.uid, text("hello"));
    await client.profiles.set({ name: "Bill" });
    await rename("William");
    await eventually(() => assert.equal(client.profiles.of(twin)?.name, "William"));
    const [own] = await client.profiles.load([{ id: client.uid, type: 1 }]);
    assert.equal(client.profiles.label(own), "Bill");

    await rename("BiII");
    await eventually(() => assert.equal(client.profiles.label(client.profiles.of(twin)), `BiII (@${twin.id})`));
    assert.equal(client.profiles.label(own), `Bill (@${client.uid})`);

    assert.equal((await client.profiles.privacy({ online: "hidden" })).online, "hidden");
    assert.equal((await client.profiles.privacy()).online, "hidden");
    await assert.rejects(client.profiles.search("bill"), { code: "directory_disabled" });
  },
  () => ({ features: ["profiles", "groups"] }),
);

await test("a user exports all pages and ends a device", async (client) => {
  const { account } = client;
  await client.notifications.register("old", { platform: "ios", token: "0123" });
  assert.equal((await account.devices())[0].push.platform, "ios");
  await assert.rejects(account.endDevice("old", 1), { code: "device_not_found" });

  await sendNotes(client.uid, 201);
  const counts = [];
  for await (const page of account.export()) counts.push(page.messages.length);
  assert.deepEqual(counts, [0, 200, 1]);

  await assert.rejects(account.delete(client.uid), { code: "account_deletion_disabled" });
  await account.endDevice("old");
  await assert.rejects(account.endAllDevices(), { code: "token_revoked" });
});

// The SDK's timers never stop.
process.exit();
