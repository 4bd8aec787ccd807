// Bob has a laptop and a phone on different nodes. The phone is offline during reads, edits, recalls, deletions and
// the failure of the node that leads all slots. Afterwards, both must show what a fresh login shows.

import assert from "node:assert/strict";
import {
  api,
  bubble,
  clickButton,
  edit,
  listActions,
  logIn,
  openConversation,
  recall,
  sendMessage,
  sendViaApi,
  texts,
  waitForTexts,
} from "./chat-helpers.mjs";
import { eventually, testParams, withBrowser } from "./harness.mjs";

const RECALLED = "Message recalled";
const TEAM = { channel_id: "team", channel_type: 2 };
const text = (content) => ({ type: 1, content });

/** Waits until the sidebar has exactly these rows, each with the name, the preview and the badge if there is one. */
function expectList(page, expected) {
  const read = (rows) =>
    rows.map((row) => [...row.querySelectorAll("strong, small, .badge")].map((part) => part.textContent).join(" | "));
  return eventually(async () => assert.deepEqual(await page.locator("nav li").evaluateAll(read), expected));
}

/** Returns a function that cuts or restores the page's network. Playwright's offline mode leaves sockets open. */
async function networkSwitch(page) {
  let [isOnline, socket] = [true];
  await page.routeWebSocket(/./, (client) => (isOnline ? (socket = client).connectToServer() : client.close()));
  await page.reload();
  return async (online) => {
    await page.context().setOffline(!online);
    isOnline = online;
    if (!online) await socket.close();
    await page.locator(".connection.online").waitFor({ state: online ? "attached" : "detached" });
  };
}

/** Recalls the last message that `login_uid` has sent to Bob. */
async function recallViaApi(login_uid) {
  const channel = { login_uid, channel_id: "bob", channel_type: 1 };
  const { messages } = await api("/channel/messagesync", channel);
  await api("/message/recall", { ...channel, message_id: messages.at(-1).message_idstr });
}

async function changeBeforeFailure(alice, laptop) {
  await edit(alice, "Meet at 10", "Meet at 11");
  await recall(laptop, "From the phone");
  await openConversation(laptop, "carol");
  await bubble(laptop, "Read me").waitFor();
  await openConversation(laptop, "dave");
  await clickButton(laptop, "Conversation settings");
  laptop.once("dialog", (dialog) => dialog.accept());
  await clickButton(laptop, "Delete conversation");
  await laptop.locator("nav").getByText("dave").waitFor({ state: "detached" });
}

async function changeAfterFailure(alice, laptop) {
  await sendMessage(alice, "Still here");
  await edit(alice, "Still here", "See you");
  await recall(alice, "Wrong window");
  await eventually(() => recallViaApi("erin"));
  await eventually(() => api("/message/delete", { ...TEAM, message_seqs: [2] }));
  await eventually(() => sendViaApi("frank", "bob", text("New chat"), { client_msg_no: "once" }));
  await openConversation(laptop, "frank");
  await eventually(async () => {
    const entries = await api("/conversation/sync", { uid: "bob", msg_count: 1 });
    assert.equal(entries.find(({ channel_id }) => channel_id === "frank").unread, 0);
  });
  await openConversation(laptop, "alice");
}

await api("/channel/subscriber_add", { ...TEAM, subscribers: ["alice", "bob"] });

await withBrowser(async (open) => {
  const openAsBob = (node) => open(`${testParams.pages[node]}?uid=bob&to=alice`);
  for (const [from, content] of [
    ["grace", "Unchanged"],
    ["carol", "Read me"],
    ["dave", "Delete me"],
    ["erin", "Hello"],
    ["erin", "A secret"],
  ]) {
    await sendViaApi(from, "bob", text(content));
  }
  for (const content of ["Agenda", "Spam"]) await sendViaApi("alice", "team", text(content), TEAM);
  const [alice, laptop, phone] = [await open(testParams.pages[1]), await openAsBob(0), await openAsBob(1)];
  const setPhoneOnline = await networkSwitch(phone);
  for (const page of [alice, laptop, phone]) await logIn(page);
  await openConversation(phone, "#team");
  await waitForTexts(phone, ["Agenda", "Spam"]);
  for (const content of ["Meet at 10", "Wrong window"]) await sendMessage(alice, content);
  await openConversation(phone, "alice");
  await sendMessage(phone, "From the phone");
  const before = [
    "alice | From the phone",
    "#team | Spam",
    "erin | A secret | 2",
    "dave | Delete me | 1",
    "carol | Read me | 1",
    "grace | Unchanged | 1",
  ];
  for (const page of [laptop, phone]) await expectList(page, before);

  await setPhoneOnline(false);
  await changeBeforeFailure(alice, laptop);
  process.kill(testParams.leaderPid, "SIGKILL");
  await changeAfterFailure(alice, laptop);
  await expectList(phone, before);
  assert.deepEqual(await texts(phone), ["Meet at 10", "Wrong window", "From the phone"]);

  const sync = phone.waitForRequest("**/conversation/sync");
  await setPhoneOnline(true);
  const devices = [await logIn(await openAsBob(0)), laptop, phone];
  const after = [
    "frank | New chat",
    "alice | See you",
    "#team | Agenda",
    `erin | ${RECALLED} | 1`,
    "carol | Read me",
    "grace | Unchanged | 1",
  ];
  for (const page of devices) await expectList(page, after);
  for (const [name, expected] of [
    ["alice", ["Meet at 11", RECALLED, RECALLED, "See you"]],
    ["#team", ["Agenda"]],
    ["erin", ["Hello", RECALLED]],
  ]) {
    for (const page of devices) {
      // The chat with Alice is open, and must be current without a click.
      if (name !== "alice") await openConversation(page, name);
      await waitForTexts(page, expected);
    }
  }
  assert.deepEqual(await listActions(phone, "Hello"), ["Reply", "Copy text"], "the server allows no reactions");
  assert.ok(Number((await sync).postDataJSON().version) > 0, "the phone must ask only for the changes");
});
