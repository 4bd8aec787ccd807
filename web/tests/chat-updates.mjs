// Tests edits, recalls, receipts, reactions and settings on the chat page: live, after a reload and after a reconnect.

import assert from "node:assert/strict";
import {
  api,
  bubble,
  choose,
  clickButton,
  disablePolling,
  edit,
  enter,
  field,
  listActions,
  logIn,
  messageAction,
  openConversation,
  recall,
  reload,
  sendMessage,
  sendViaApi,
  startConversation,
  waitForText,
  waitForTexts,
} from "./chat-helpers.mjs";
import { assertAccessible, screenshot, testParams, withBrowser } from "./harness.mjs";

const RECALLED = "Message recalled";
const numbered = (prefix, length) => Array.from({ length }, (_, n) => `${prefix}${n + 1}.`);
const reaction = (page, text, name, pressed) => bubble(page, text).getByRole("button", { name, pressed, exact: true });
const listed = (page) => page.getByRole("navigation").getByRole("listitem");
const icon = (where, name) => where.getByRole("img", { name });

async function editRecallReceiptsAndReload(alice, bob) {
  await sendMessage(alice, "Meet at 10");
  await waitForText(bubble(alice, "Meet at 10"), "✓ Stored");
  await logIn(bob);
  await waitForText(bubble(alice, "Meet at 10"), "✓✓ Read");
  await sendMessage(bob, "Wrong window");
  await waitForText(bubble(bob, "Wrong window"), "✓✓ Read");
  assert.deepEqual((await listActions(bob, "Meet at 10")).slice(6), ["Reply", "Copy text"], "only the sender can edit");

  await messageAction(bob, "Meet at 10", "👍");
  await reaction(alice, "Meet at 10", "👍 1", false).waitFor();
  await messageAction(alice, "Wrong window", "😮");
  await reaction(bob, "Wrong window", "😮 1", false).waitFor();

  await field(alice, "Message").fill("a draft");
  await edit(alice, "Meet at 10", "Meet at 11");
  assert.equal(await field(alice, "Message").inputValue(), "a draft");
  await recall(bob, "Wrong window");
  for (const isReloaded of [false, true]) {
    for (const page of [alice, bob]) {
      if (isReloaded) await reload(page);
      await waitForTexts(page, ["Meet at 11", RECALLED]);
      await waitForText(bubble(page, "Meet at 11"), "edited");
      await reaction(page, "Meet at 11", "👍 1", page === bob).waitFor();
      assert.equal(await bubble(page, RECALLED).getByRole("button").count(), 0, "a recall removes the reactions");
      await waitForText(page.getByRole("navigation"), RECALLED);
    }
    await waitForText(bubble(alice, "Meet at 11"), "✓✓ Read");
  }
}

async function lostResponseDoesNotEditTwice(alice) {
  await alice.route("**/message/update", (route) => route.fetch().then(() => route.abort()), { times: 1 });
  await edit(alice, "Meet at 11", "Meet at 12");
  const { messages } = await api("/channel/messagesync", { login_uid: "alice", channel_id: "bob", channel_type: 1 });
  assert.equal(messages[0].version, "2");
}

async function reactionsOnTwoDevices(alice, laptop) {
  await reaction(alice, "Meet", "👍 1", false).click();
  await reaction(laptop, "Meet", "👍 2", true).waitFor();
  await messageAction(laptop, "Meet", "🎉");
  await reaction(alice, "Meet", "👍 1", false).waitFor();
  await reaction(laptop, "Meet", "🎉 1", true).waitFor();
  await reaction(alice, "Meet", "🎉 1", true).press("Enter");
  await reaction(laptop, "Meet", "🎉 1").waitFor({ state: "detached" });
  assert.equal(await alice.locator(":focus").getAttribute("aria-label"), "Message actions");
}

async function secondDevice(alice, laptop) {
  await messageAction(alice, "Meet at 12", "Edit");
  await edit(laptop, "Meet at 12", "Meet at noon");
  await bubble(alice, "Meet at noon").waitFor();
  await enter(alice, "Edit message", "Meet at one");
  await waitForText(alice, "changed on another device");
  await assertAccessible(alice);
  await clickButton(alice, "Save");
  await bubble(laptop, "Meet at one").waitFor();

  await sendViaApi("carol", "alice", { type: 1, content: "Hi" });
  await field(alice, "1 unread").waitFor();
  await openConversation(laptop, "carol");
  await field(alice, "1 unread").waitFor({ state: "detached" });
}

async function settingsOnTwoDevices(alice, laptop) {
  // A conversation without messages is the last one, unless it is pinned.
  await startConversation(alice, "erin");
  const first = listed(laptop).first().filter({ hasText: "erin" });
  await clickButton(alice, "Conversation settings");
  await clickButton(alice, "Pin");
  await icon(first, "Pinned").waitFor();
  await clickButton(alice, "Mute for 1 h");
  await icon(first, "Muted until").waitFor();
  await clickButton(alice, "Do not disturb");
  await icon(first, "Do not disturb").waitFor();
  await assertAccessible(alice);

  await openConversation(laptop, "erin");
  await clickButton(laptop, "Conversation settings");
  await icon(alice, "Do not disturb").waitFor();
  await clickButton(laptop, "All messages");
  await icon(alice, "Muted until").waitFor();
  for (const name of ["Not muted", "Pin"]) await clickButton(laptop, name);
  for (const name of ["Muted until", "Pinned"]) await icon(alice, name).waitFor({ state: "detached" });
  await openConversation(alice, "bob");
}

/** The changed messages are older than the newest page of the history, so only the feeds report them. */
async function catchUpAfterOffline(alice, bob) {
  const notes = numbered("note ", 33);
  for (const content of notes) await sendViaApi("alice", "bob", { type: 1, content });
  await sendViaApi("dave", "bob", { type: 1, content: "A secret" });
  const changeSettings = (fields) =>
    api("/conversations/settings", { uid: "bob", channel_id: "alice", channel_type: 1, ...fields });
  await changeSettings({ pinned: true });
  let socket;
  let offline;
  await bob.routeWebSocket(/./, (client) => {
    socket = client;
    client.connectToServer().onMessage((message) => client === offline || client.send(message));
  });
  await reload(bob);
  await clickButton(bob, "Load older messages");
  await waitForTexts(bob, ["Meet at one", RECALLED, ...notes]);
  await waitForText(bob, "A secret");
  await reaction(bob, "Meet", "👍 1", true).waitFor();
  await icon(bob, "Pinned").waitFor();

  offline = socket;
  await bob.context().setOffline(true);
  await changeSettings({ pinned: false, notify: "none" });
  await reaction(alice, "Meet", "👍 1", false).click();
  await reaction(alice, "Meet", "👍 2", true).waitFor();
  await edit(alice, "Meet at one", "Meet at two");
  await recall(alice, "note 1.");
  await api("/message/delete", { login_uid: "alice", channel_id: "bob", channel_type: 1, message_seqs: [4] });
  await api("/message/delete", { login_uid: "dave", channel_id: "bob", channel_type: 1, message_seqs: [1] });
  await sendMessage(alice, "Welcome back");
  await waitForTexts(bob, ["Meet at one", RECALLED, ...notes]);
  await bob.context().setOffline(false);
  await offline.close();
  const expected = ["Meet at two", RECALLED, RECALLED, ...notes.slice(2), "Welcome back"];
  for (const page of [alice, bob]) await waitForTexts(page, expected);
  await bob.getByText("A secret").waitFor({ state: "detached" });
  await waitForText(bubble(alice, "Welcome back"), "✓✓ Read");
  await reaction(bob, "Meet", "👍 2", true).waitFor();
  await icon(bob, "Do not disturb").waitFor();
  assert.equal(await icon(bob, "Pinned").count(), 0);
  return () => socket.close();
}

async function roomNeedsNoBackend(alice, bob, disconnectBob) {
  await startConversation(alice, "##lobby");
  await sendMessage(alice, "Anyone here?");
  await startConversation(bob, "##lobby");
  await bubble(bob, "Anyone here?").waitFor();
  await disconnectBob();
  await sendMessage(bob, "Me");
  await edit(alice, "Anyone here?", "Hello");
  await bubble(bob, "Hello").waitFor();
  await sendMessage(alice, "Live");
  for (const page of [alice, bob]) await waitForTexts(page, ["Hello", "Me", "Live"]);
}

async function groupReceipts(alice, bob) {
  const [group, others] = [{ channel_id: "team", channel_type: 2 }, numbered("user", 200)];
  const markRead = (uid) => api("/conversations/read", { ...group, uid, message_seq: 1 });
  const readers = alice.getByRole("dialog").locator("bdi");
  await api("/channel/subscriber_add", { ...group, subscribers: ["alice", "bob", "carol", ...others] });
  await startConversation(alice, "#team");
  await sendMessage(alice, "周五发布");
  await openConversation(bob, "#team");
  await waitForText(alice, "✓✓ Read by 1");
  await markRead("carol");
  await clickButton(alice, "✓✓ Read by 2");
  await waitForText(alice.getByRole("dialog"), "Read by 2");
  assert.deepEqual(await readers.allTextContents(), ["bob", "carol"]);
  await assertAccessible(alice);
  await clickButton(alice, "Close");
  await chinese(alice, bob);

  while (others.length > 0) await Promise.all(others.splice(0, 20).map(markRead));
  await clickButton(alice, "✓✓ Read by 200+");
  await waitForText(alice.getByRole("dialog"), "Read by 202");
  await clickButton(alice, "Show more");
  await readers.nth(201).waitFor();
  assert.equal(new Set(await readers.allTextContents()).size, 202);
}

async function chinese(alice, bob) {
  await clickButton(alice, "中文");
  await choose(alice, "消息操作", "编辑");
  await enter(alice, "编辑消息", "改到周四发布，大家没问题吧？");
  await sendMessage(bob, "发错了");
  await recall(bob, "发错了");
  await sendMessage(bob, "没问题");
  await waitForTexts(alice, ["改到周四发布，大家没问题吧？", "消息已撤回", "没问题"]);
  await waitForText(bubble(alice, "周四"), "已编辑");
  await clickButton(alice, "✓✓ 2 人已读");
  await waitForText(alice.getByRole("dialog"), "carol");
  await screenshot(alice, "chat-page-readers");
  await clickButton(alice, "关闭");
  await assertAccessible(alice);
  await clickButton(alice, "English");
}

await withBrowser(async (open) => {
  const alice = await logIn(await open(testParams.pages[0], { viewport: { width: 960, height: 620 } }));
  // The page starts in the browser's language, and remembers another choice across reloads.
  const bob = await open(`${testParams.pages[1]}?uid=bob&to=alice`, { locale: "zh-CN" });
  await waitForText(bob, "开始聊天");
  await clickButton(bob, "English");

  await editRecallReceiptsAndReload(alice, bob);
  await lostResponseDoesNotEditTwice(alice);
  const laptop = await logIn(await open(testParams.pages[2]));
  await reactionsOnTwoDevices(alice, laptop);
  await secondDevice(alice, laptop);
  await settingsOnTwoDevices(alice, laptop);
  await laptop.close();
  const disconnectBob = await catchUpAfterOffline(alice, bob);
  await roomNeedsNoBackend(alice, bob, disconnectBob);
  await groupReceipts(alice, bob);
}, disablePolling);
