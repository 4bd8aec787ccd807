// Tests profiles, groups, replies, mentions, search, blocking, the keyboard and the stored login on the chat page.

import assert from "node:assert/strict";
import {
  api,
  bubble,
  choose,
  clickButton,
  createGroup,
  disablePolling,
  enter,
  field,
  logIn,
  messageAction,
  openConversation,
  sendMessage,
  sendViaApi,
  startConversation,
  waitForText,
} from "./chat-helpers.mjs";
import { assertAccessible, eventually, screenshot, testParams, withBrowser } from "./harness.mjs";

const member = (page, name) => field(page, "Members").getByRole("listitem").filter({ hasText: name });

async function setName(page, name) {
  await choose(page, "Account", "Profile");
  await enter(page, "Name", name);
  await page.getByRole("dialog", { name, exact: true }).waitFor();
  await page.keyboard.press("Escape");
}

async function repliesMentionsAndLinks(alice, bob) {
  await createGroup(alice, "Hikers", "bob, carol");
  await waitForText(bob, "Hikers");
  await alice.keyboard.type("Route (https://example.com/ridge). OK, @bo");
  await alice.getByRole("option", { name: "Bob Ito" }).waitFor();
  await alice.keyboard.type("\n\n");
  await field(bob, "You were mentioned").waitFor();
  await openConversation(bob, "Hikers");
  await waitForText(bubble(bob, "@Bob Ito"), "Alice Wu");
  assert.equal(await bob.getByRole("link").getAttribute("href"), "https://example.com/ridge");

  await field(bubble(bob, "Route"), "Message actions").press("Enter");
  await bob.getByRole("menu").locator(":focus").waitFor();
  // The reactions join an open menu once the history has loaded, in front of the focused item.
  await bob.getByRole("menuitem", { name: "👍" }).focus();
  await assertAccessible(bob);
  for (const key of ["ArrowUp", "ArrowUp", "Enter", "Y", "e", "s", "Shift+Enter", "8", "Enter"])
    await bob.keyboard.press(key);
  await waitForText(bubble(bob, "Yes 8"), "✓");
  await bob.keyboard.press("ArrowUp");
  await enter(bob, "Edit message", "Yes, at nine");
  await bubble(alice, "at nine").getByRole("button", { name: "Alice Wu Route" }).click();
  await waitForText(alice.locator("article:focus"), "OK,");
  await messageAction(alice, "at nine", "👍");
  await sendMessage(alice, "See you there");
  await screenshot(alice, "chat-page-group");
}

async function searchReachesOldMessages(alice) {
  for (let n = 0; n < 35; n++) await sendViaApi("dave", "alice", { type: 1, content: n ? `note ${n}` : "walnut" });
  await eventually(async () =>
    assert.equal((await api("/plugins/wk.plugin.search/usersearch", { uid: "alice", keyword: "walnut" })).total, 1),
  );
  await field(alice, "Message").fill("a draft");
  await alice.keyboard.press("Control+k");
  await enter(alice, "Search text", "walnut");
  await alice.getByRole("button", { name: "dave: walnut" }).click();
  await waitForText(alice.locator("article:focus"), "walnut");
  await alice.keyboard.press("Alt+ArrowDown");
  assert.equal(await field(alice, "Message").inputValue(), "a draft");
}

async function roles(alice, bob) {
  // Without this message, Alice would not be a contact of Bob, and could only offer him the ownership.
  await sendViaApi("bob", "alice", { type: 1, content: "Hello" });
  await clickButton(alice, "Group details");
  await field(alice, "Only admins can send messages").click();
  await waitForText(bob, "Only admins can send messages");
  await choose(alice, "Actions for Bob Ito", "Make admin");
  await waitForText(member(alice, "Bob"), /^Admin$/);
  await assertAccessible(alice);
  await sendMessage(bob, "An announcement");
  await choose(alice, "Actions for Bob Ito", "Make owner");
  await clickButton(bob, "Group details");
  await choose(bob, "Actions for carol", "Remove");
  await member(alice, "carol").waitFor({ state: "detached" });
  await clickButton(alice, "Leave group");
  await member(bob, "Alice").waitFor({ state: "detached" });
  await alice.getByRole("navigation").getByText("Hikers").waitFor({ state: "detached" });
}

async function blocking(alice, bob) {
  await startConversation(alice, "bob");
  await clickButton(alice, "Conversation settings");
  await clickButton(alice, "Block");
  await waitForText(alice, "You have blocked this user.");
  await enter(bob, "Add members", "alice");
  await waitForText(bob.getByRole("dialog"), "One of these users cannot be added.");
  await clickButton(alice, "Unblock");
  await field(alice, "Message").waitFor();
  await clickButton(bob, "Add");
  // Alice has left the group, so she is only invited. The page cannot accept an invitation yet.
  await eventually(async () => {
    const { channel_id, channel_type } = (await api("/group/invitations", { login_uid: "alice" })).invitations[0];
    await api("/group/accept", { login_uid: "alice", channel_id, channel_type });
  });
  await waitForText(alice, "Hikers");
}

async function onlyTheSystemSendsNotices(alice) {
  const extra = [
    { uid: "bob", name: "bob" },
    { uid: "", name: "{0}" },
  ];
  const send = (from, content) => sendViaApi(from, "hall", { type: 1005, content, extra }, { channel_type: 2 });
  await api("/channel", { channel_id: "hall", channel_type: 2, subscribers: ["alice", "mallory"] });
  await send("mallory", "{0} is a forgery");
  await send("", "{0} renamed the group to {1}");
  await waitForText(alice.getByRole("navigation"), "Bob Ito renamed the group to {0}");
  await openConversation(alice, "#hall");
  await bubble(alice, "{0} is a forgery").waitFor();
  await waitForText(alice.getByRole("log"), "Bob Ito renamed the group to {0}");
  assert.equal(await alice.getByRole("article").count(), 1);
  await assertAccessible(alice);
}

async function nestedPayloadIsHarmless(alice) {
  await sendViaApi("mallory", "alice", {}, { payload: btoa("[".repeat(15_000) + "]".repeat(15_000)) });
  await openConversation(alice, "mallory");
  await sendMessage(alice, "Still here");
}

async function equalNamesShowTheUid(alice) {
  for (const uid of ["sam1", "sam2"]) {
    await api("/profile/set", { login_uid: uid, name: "Sam" });
    await sendViaApi(uid, "alice", { type: 1, content: "It is me" });
  }
  await createGroup(alice, "Twins", "sam1, sam2");
  await alice.keyboard.type("@sam");
  for (const name of ["Sam (@sam1)", "Sam (@sam2)"]) {
    await alice.getByRole("option", { name }).waitFor();
    await alice.getByRole("navigation").getByText(name, { exact: true }).waitFor();
  }
}

async function logoutEndsAllTabs(alice) {
  const tab = await alice.context().newPage();
  await tab.goto(testParams.pages[0]);
  const session = await alice.evaluate(() => sessionStorage.session);
  await choose(tab, "Account", "Log out");
  for (const page of [tab, alice]) {
    await waitForText(page, "Start chatting");
    assert.deepEqual(await page.evaluate(() => ({ ...localStorage, ...sessionStorage })), { "logouts alice": "1" });
  }
  // A tab that was closed during the logout is restored with its session storage.
  await tab.evaluate((value) => sessionStorage.setItem("session", value), session);
  await tab.reload();
  await waitForText(tab, "Start chatting");
}

await withBrowser(async (open) => {
  const alice = await open(testParams.pages[0], { viewport: { width: 960, height: 620 } });
  const bob = await open(`${testParams.pages[0]}?uid=bob&to=`, {
    viewport: { width: 375, height: 620 },
    colorScheme: "dark",
  });
  for (const page of [alice, bob]) page.on("dialog", (dialog) => dialog.accept());
  await clickButton(bob, "Start chatting");
  await setName(bob, "Bob Ito");
  await field(alice, "Stay logged in on this device").check();
  await setName(await logIn(alice), "Alice Wu");

  for (const step of [repliesMentionsAndLinks, searchReachesOldMessages, roles, blocking, nestedPayloadIsHarmless])
    await step(alice, bob);
  await onlyTheSystemSendsNotices(alice);
  await equalNamesShowTheUid(alice);
  await logoutEndsAllTabs(alice);
}, disablePolling);
