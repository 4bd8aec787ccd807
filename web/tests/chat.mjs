// Alice and Bob try all that the chat page does. With several nodes, each has the page of another one.

import assert from "node:assert/strict";
import { api, bubble, enter, field, logIn, post, press, say, sees, texts } from "./chat-people.mjs";
import { accessible, browse, given, picture } from "./harness.mjs";

const isAlone = given.pages.length === 1;
const choose = (page, name) => page.getByRole("listitem").getByText(name, { exact: true }).click();

/** How a page looks does not depend on the number of nodes. */
async function inspect(page, name) {
  if (!isAlone) return;
  await accessible(page);
  if (name) await picture(page, name);
}

/** A photograph, as far as its size goes. Runs in the page. */
function sunset() {
  const canvas = Object.assign(document.createElement("canvas"), { width: 2000, height: 600 });
  const pen = canvas.getContext("2d");
  const sky = pen.createLinearGradient(0, 0, 0, 600);
  sky.addColorStop(0, "#7c8fd0");
  sky.addColorStop(0.8, "#ffc98b");
  for (const [colour, path] of [
    [sky, "M0 0h2000v600H0z"],
    ["#fff3d1", "M1300 300a110 110 0 110 1z"],
    ["#75689c", "M0 460l420-290 330 240 220-130 430 220 360-210 240 140v170H0z"],
    ["#3d3c66", "M0 540l240-100 400 110 470-150 480 160 410-90v130H0z"],
  ]) {
    pen.fillStyle = colour;
    pen.fill(new Path2D(path));
  }
  return canvas.toDataURL("image/jpeg").split(",")[1];
}

async function textsAndReadMarks(alice, bob) {
  await say(alice, "Did you reach the top?");
  await sees(bubble(alice, "the top"), "✓ Stored");
  await logIn(bob);
  await sees(bubble(alice, "the top"), "✓✓ Read");
  await say(bob, "Just now. 太美了!");
  await sees(bubble(bob, "Just now"), "✓✓ Read");
  for (const page of [alice, bob]) assert.deepEqual(await texts(page), ["Did you reach the top?", "Just now. 太美了!"]);
}

async function images(alice, bob) {
  const pick = (name, buffer) => bob.locator("[type=file]").setInputFiles({ name, mimeType: "image/jpeg", buffer });
  await pick("broken.jpg", Buffer.from("no image"));
  await sees(bob, "broken.jpg is no image");
  await press(bob, "Dismiss");
  await pick("sunset.jpg", Buffer.from(await bob.evaluate(sunset), "base64"));
  const size = (image) => image.decode().then(() => [image.naturalWidth, image.naturalHeight]);
  assert.deepEqual(await alice.getByAltText("Sent by bob").evaluate(size), [1280, 384]);
}

async function aStream(alice, bob) {
  // Its last word is held back, so that both are seen with a part of the text.
  let release;
  const released = new Promise((resolve) => (release = resolve));
  await alice.route("**/message/event", async (route) => {
    if (route.request().postData().includes("word.")) await released;
    await route.continue();
  });
  await field(alice, "Message").fill("Lovely. This one writes itself, word by word.");
  await press(alice, "Stream");
  for (const page of [alice, bob])
    await sees(page.locator("[aria-busy=true]"), /^Lovely. This one writes itself, word by$/);
  release();
  for (const page of [alice, bob]) await sees(page.locator("[aria-busy=false]"), /^Lovely.* word by word\.$/);
}

async function aGroup(alice, bob) {
  await enter(alice, "Person or #group", "#hikers");
  await sees(alice.getByRole("region"), /^alice$/);
  await enter(alice, "Add a member", "bob");
  await sees(alice, "alice, bob");
  await say(alice, "Same time next week?");
  await press(bob, "All conversations");
  await field(bob, "1 unread").waitFor();
  await inspect(bob);
  await sees(bubble(alice, "next week"), "✓ Stored");
  await choose(bob, "#hikers");
  await sees(bubble(alice, "next week"), "✓✓ Read by bob");
  await say(bob, "Count me in");
  await sees(bubble(alice, "Count me in"), "bob");
  await inspect(alice);

  const list = { channel_id: "hikers", channel_type: 2, uids: ["bob"] };
  await api("/channel/blacklist_add", list);
  await enter(bob, "Message", "I will bring tea");
  await sees(bob, "Not confirmed: InBlacklist");
  await api("/channel/blacklist_remove", list);
  await press(bob, "Send again");
  await bubble(alice, "bring tea").waitFor();
  await choose(alice, "bob");
  await press(bob, "All conversations");
  await choose(bob, "alice");
}

async function allIsThereAfterAReload(alice) {
  const before = await texts(alice);
  await alice.reload();
  await logIn(alice);
  await sees(bubble(alice, "word by word."), "✓✓ Read");
  await alice.getByAltText("Sent by bob").waitFor();
  await sees(alice.getByRole("navigation"), "#hikers");
  assert.deepEqual(await texts(alice), before);
}

async function typing(alice, bob) {
  // The notice lasts a few seconds, so Bob types until it has been seen.
  const keepTyping = (input) => setInterval(() => input.dispatchEvent(new InputEvent("input")), 200);
  const timer = await field(bob, "Message").evaluate(keepTyping);
  await sees(alice, "bob is typing…");
  if (isAlone) await picture(alice, "chat-page");
  await bob.evaluate((timer) => clearInterval(timer), timer);
  await alice.getByText("is typing").waitFor({ state: "hidden" });
}

async function historyInPages(alice) {
  const all = Array.from({ length: 35 }, (_, n) => `note ${n + 1}.`);
  // The first two come from a server that stored both under one number.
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
  for (const content of all.slice(2)) await post("carol", "alice", { type: 1, content });
  await field(alice, "33 unread").waitFor();
  await choose(alice, "carol");
  await sees(alice, "Earlier messages");
  assert.deepEqual(await texts(alice), all.slice(5));
  await press(alice, "Earlier messages");
  await bubble(alice, "note 1.").waitFor();
  assert.deepEqual(await texts(alice), all);
  assert.equal(await alice.getByText("Earlier messages").count(), 0);
}

async function whatOthersSendIsOnlyText(alice) {
  await post("carol", "alice", { type: 1, content: "a command" }, { header: { sync_once: 1 } });
  const odd = [{ content: "<b>bold</b>" }, { content: {} }, null, { type: 2, url: "http://stranger.example/a.png" }];
  for (const payload of odd) await post("carol", "alice", payload);
  await bubble(alice, "stranger.example").waitFor();
  const shown = ["<b>bold</b>", '{"content":{}}', "null", "An image at http://stranger.example/a.png"];
  assert.deepEqual((await texts(alice)).slice(35), shown);
}

/** First nothing reaches Bob, then nothing of his reaches the server, and then his connection breaks. */
async function aLostConnection(alice, bob) {
  let first;
  let isDeaf = false;
  let isMute = false;
  await bob.routeWebSocket(/./, (socket) => {
    first ??= socket;
    const server = socket.connectToServer();
    socket.onMessage((message) => (isMute && socket === first) || server.send(message));
    server.onMessage((message) => (isDeaf && socket === first) || socket.send(message));
  });
  await bob.reload();
  await logIn(bob);
  await sees(bubble(bob, "Just now"), "✓✓ Read");
  await choose(alice, "bob");
  isDeaf = true;
  await enter(bob, "Message", "In a tunnel");
  await bubble(alice, "In a tunnel").waitFor();
  await say(alice, "Still there?");
  isMute = true;
  await enter(bob, "Message", "Back");
  await first.close();
  await sees(bubble(bob, "In a tunnel"), "✓");
  await bubble(bob, "Still there?").waitFor();
  await sees(bubble(bob, "Back"), "✓");
  assert.deepEqual((await texts(bob)).slice(3), ["In a tunnel", "Still there?", "Back"]);
  const { messages } = await api("/channel/messagesync", { login_uid: "bob", channel_id: "alice", channel_type: 1 });
  assert.equal(messages.length, 7, "nothing is stored twice, and neither typing nor read marks are stored");
}

await browse(async (open) => {
  const alice = await open(given.pages[0], { viewport: { width: 960, height: 620 } });
  await field(alice, "Your name").waitFor();
  await inspect(alice);
  await logIn(alice);
  const phone = { viewport: { width: 375, height: 620 }, colorScheme: "dark" };
  const bob = await open(`${given.pages[isAlone ? 0 : 1]}?uid=bob&to=alice`, phone);

  await textsAndReadMarks(alice, bob);
  await images(alice, bob);
  await aStream(alice, bob);
  await aGroup(alice, bob);
  await allIsThereAfterAReload(alice);
  await inspect(bob, "chat-page-phone");
  await typing(alice, bob);
  await historyInPages(alice);
  await whatOthersSendIsOnlyText(alice);
  await aLostConnection(alice, bob);
});
