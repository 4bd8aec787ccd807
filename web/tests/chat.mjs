// Tests messages, groups and windows on the chat page. In a cluster, the two users connect to different nodes.

import assert from "node:assert/strict";
import { execSync } from "node:child_process";
import {
  api,
  bubble,
  clickButton,
  disablePolling,
  edit,
  enter,
  field,
  generatePhoto,
  logIn,
  openConversation,
  openWindowAs,
  reload,
  sendMessage,
  sendViaApi,
  startConversation,
  texts,
  waitForText,
} from "./chat-helpers.mjs";
import { assertAccessible, screenshot, testParams, withBrowser } from "./harness.mjs";

const isStandalone = testParams.pages.length === 1;

/**
 * Checks accessibility and takes a screenshot if `name` is set. Skipped in a cluster, where the page looks the same.
 */
async function checkAppearance(page, name) {
  if (!isStandalone) return;
  await assertAccessible(page);
  if (name) await screenshot(page, name);
}

async function textMessagesAndReadReceipts(alice, bob) {
  await sendMessage(alice, "Did you reach the top");
  await edit(alice, "the top", "Did you reach the top?");
  await waitForText(bubble(alice, "the top"), "✓ Stored");
  await logIn(bob);
  await waitForText(bubble(alice, "the top"), "✓✓ Read");
  await sendMessage(bob, "Just now. 太美了!");
  await waitForText(bubble(bob, "Just now"), "✓✓ Read");
  for (const page of [alice, bob]) assert.deepEqual(await texts(page), ["Did you reach the top?", "Just now. 太美了!"]);
}

async function images(alice, bob) {
  const pick = (name, buffer) => bob.locator("[type=file]").setInputFiles({ name, mimeType: "image/jpeg", buffer });
  await pick("broken.jpg", Buffer.from("not an image"));
  await waitForText(bob, "broken.jpg is not a supported image");
  await clickButton(bob, "Dismiss");
  await pick("sunset.jpg", Buffer.from(await bob.evaluate(generatePhoto), "base64"));
  const size = (image) => image.decode().then(() => [image.naturalWidth, image.naturalHeight]);
  assert.deepEqual(await alice.getByAltText("Sent by bob").evaluate(size), [1280, 384]);
}

async function streamedMessage(alice, bob) {
  const stream = { from_uid: "alice", channel_id: "bob", channel_type: 1, client_msg_no: "stream" };
  let events = 0;
  const event = (event_type, payload) =>
    api("/message/event", { ...stream, event_id: `${++events}`, event_type, payload });
  await sendViaApi("alice", "bob", { type: 1, content: "" }, { ...stream, is_stream: 1 });
  for (const delta of ["Lovely. This one is streamed,", " word by"])
    await event("stream.delta", { kind: "text", delta });
  for (const page of [alice, bob])
    await waitForText(page.locator("[aria-busy=true]"), /^Lovely. This one is streamed, word by$/);
  await event("stream.close", { snapshot: { kind: "text", text: "Lovely. This one is streamed, word by word." } });
  for (const page of [alice, bob]) await waitForText(page.locator("[aria-busy=false]"), /^Lovely.* word by word\.$/);
}

/** Runs the shell command that the page shows to a user who is not a member of the open group. */
async function joinWithDisplayedCommand(page) {
  const command = await page.getByRole("code").textContent();
  execSync(command.replace("127.0.0.1:5001", `--silent --fail --noproxy '*' ${testParams.api}`));
  await clickButton(page, "Check again");
  await page.getByText("You are not a member").waitFor({ state: "detached" });
}

async function groupChat(alice, bob) {
  await startConversation(alice, "#hikers");
  await joinWithDisplayedCommand(alice);
  await api("/channel/subscriber_add", { channel_id: "hikers", channel_type: 2, subscribers: ["bob"] });
  await sendMessage(alice, "Same time next week?");
  await clickButton(bob, "All conversations");
  await field(bob, "1 unread").waitFor();
  await checkAppearance(bob);
  await waitForText(bubble(alice, "next week"), "✓ Stored");
  await openConversation(bob, "#hikers");
  await waitForText(bubble(alice, "next week"), "✓✓ Read by 1");
  await sendMessage(bob, "Count me in");
  await waitForText(bubble(alice, "Count me in"), "bob");
  await checkAppearance(alice);

  const list = { channel_id: "hikers", channel_type: 2, uids: ["bob"] };
  await api("/channel/blacklist_add", list);
  await enter(bob, "Message", "I will bring tea");
  await waitForText(bob, "Not confirmed: InBlacklist");
  await api("/channel/blacklist_remove", list);
  await clickButton(bob, "Retry");
  await bubble(alice, "bring tea").waitFor();
  await openConversation(alice, "bob");
  await clickButton(bob, "All conversations");
  await openConversation(bob, "alice");
}

async function stateSurvivesReload(alice) {
  const before = await texts(alice);
  await reload(alice);
  await waitForText(bubble(alice, "word by word."), "✓✓ Read");
  await alice.getByAltText("Sent by bob").waitFor();
  await waitForText(alice.getByRole("navigation"), "#hikers");
  assert.deepEqual(await texts(alice), before);
}

async function typingIndicator(alice, bob) {
  // The indicator expires after a few seconds, so Bob keeps typing until Alice's page shows it.
  const keepTyping = (input) => setInterval(() => input.dispatchEvent(new InputEvent("input")), 200);
  const timer = await field(bob, "Message").evaluate(keepTyping);
  await waitForText(alice, "bob is typing…");
  if (isStandalone) await screenshot(alice, "chat-page");
  await bob.evaluate((timer) => clearInterval(timer), timer);
  await alice.getByText("is typing").waitFor({ state: "hidden" });
}

async function historyPagination(alice) {
  const all = Array.from({ length: 35 }, (_, n) => `note ${n + 1}.`);
  // Import the first two messages with the same `client_msg_no`, as another server may have stored them.
  const messages = all.slice(0, 2).map((content, n) => ({
    message_seq: n + 1,
    message_id: 0,
    timestamp: 1_700_000_000,
    from_uid: "carol",
    client_msg_no: "same",
    header: { red_dot: 1 },
    payload: btoa(JSON.stringify({ type: 1, content })),
  }));
  await api("/message/import", { channel_id: "carol@alice", channel_type: 1, messages });
  for (const content of all.slice(2)) await sendViaApi("carol", "alice", { type: 1, content });
  await field(alice, "33 unread").waitFor();
  await openConversation(alice, "carol");
  await waitForText(alice, "Load older messages");
  assert.deepEqual(await texts(alice), all.slice(5));
  await clickButton(alice, "Load older messages");
  await bubble(alice, "note 1.").waitFor();
  assert.deepEqual(await texts(alice), all);
  assert.equal(await alice.getByText("Load older messages").count(), 0);
}

async function untrustedPayloadsRenderAsText(alice) {
  await sendViaApi("carol", "alice", { type: 1, content: "a command" }, { header: { sync_once: 1 } });
  const payloads = [
    { content: "<b>bold</b>" },
    { content: {} },
    null,
    { type: 8, url: "javascript:alert(1)", name: "a.pdf", reply: { message_seq: {} }, mention: { uids: 1 } },
    { type: 2, url: "http://attacker.example/a.png" },
  ];
  for (const payload of payloads) await sendViaApi("carol", "alice", payload);
  await bubble(alice, "attacker.example").waitFor();
  const shown = [
    "<b>bold</b>",
    '{"content":{}}',
    "null",
    "External file: javascript:alert(1)",
    "External image: http://attacker.example/a.png",
  ];
  assert.deepEqual((await texts(alice)).slice(35), shown);
}

/** Drops Bob's incoming frames, then also his outgoing frames, and then closes his connection. */
async function reconnect(alice, bob) {
  let first;
  let dropIncoming = false;
  let dropOutgoing = false;
  await bob.routeWebSocket(/./, (socket) => {
    first ??= socket;
    const server = socket.connectToServer();
    socket.onMessage((message) => (dropOutgoing && socket === first) || server.send(message));
    server.onMessage((message) => (dropIncoming && socket === first) || socket.send(message));
  });
  await reload(bob);
  await waitForText(bubble(bob, "Just now"), "✓✓ Read");
  await openConversation(alice, "bob");
  dropIncoming = true;
  await enter(bob, "Message", "In a tunnel");
  await bubble(alice, "In a tunnel").waitFor();
  await sendMessage(alice, "Still there?");
  dropOutgoing = true;
  await enter(bob, "Message", "Back");
  await first.close();
  await waitForText(bubble(bob, "In a tunnel"), "✓");
  await bubble(bob, "Still there?").waitFor();
  await waitForText(bubble(bob, "Back"), "✓");
  assert.deepEqual((await texts(bob)).slice(3), ["In a tunnel", "Still there?", "Back"]);
  const { messages } = await api("/channel/messagesync", { login_uid: "bob", channel_id: "alice", channel_type: 1 });
  assert.equal(messages.length, 7, "duplicates, typing indicators and read receipts must not be stored");
}

/** "Open bob's window" logs Bob in without a form, ready to type. */
async function secondWindowIsLoggedIn(alice) {
  const bob = await openWindowAs(alice, "bob");
  await waitForText(bob, "Logged in as bob");
  await bubble(bob, "Did you reach the top?").waitFor();
  await bob.keyboard.type("From the second window\n");
  await bubble(alice, "From the second window").waitFor();
  await sendMessage(alice, "Hello, second window");
  await bubble(bob, "Hello, second window").waitFor();
  assert.equal(new URL(bob.url()).search, "?uid=bob&to=alice");

  await reload(bob);
  await waitForText(bob, "Logged in as bob");
  // The opener passes the login only once.
  await bob.evaluate(() => sessionStorage.clear());
  await bob.reload();
  await expectLoginForm(bob);
  await bob.close();
}

/** The URL alone does not log in, even if the opener is a logged-in window of the same origin. */
async function linkDoesNotLogIn(alice) {
  const openLink = () => void window.open("?uid=bob&to=alice");
  const [popup] = await Promise.all([alice.waitForEvent("popup"), alice.evaluate(openLink)]);
  await expectLoginForm(popup);
  await popup.close();
}

async function expectLoginForm(page) {
  assert.equal(await field(page, "User ID").inputValue(), "bob");
  assert.ok(await page.getByRole("button", { name: "Start chatting" }).isEnabled(), "no login may be in progress");
}

await withBrowser(async (open) => {
  const alice = await open(testParams.pages[0], { viewport: { width: 960, height: 620 } });
  await field(alice, "User ID").waitFor();
  await checkAppearance(alice);
  await logIn(alice);
  const phone = { viewport: { width: 375, height: 620 }, colorScheme: "dark" };
  const bob = await open(`${testParams.pages[isStandalone ? 0 : 1]}?uid=bob&to=alice`, phone);

  await textMessagesAndReadReceipts(alice, bob);
  await images(alice, bob);
  await streamedMessage(alice, bob);
  await groupChat(alice, bob);
  await stateSurvivesReload(alice);
  await checkAppearance(bob, "chat-page-phone");
  await typingIndicator(alice, bob);
  await historyPagination(alice);
  await untrustedPayloadsRenderAsText(alice);
  await reconnect(alice, bob);
  await secondWindowIsLoggedIn(alice);
  await linkDoesNotLogIn(alice);
  await startConversation(alice, "#quote';false;'");
  await joinWithDisplayedCommand(alice);
}, disablePolling);
