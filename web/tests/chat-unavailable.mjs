// Tests the chat page against a server at feature level 1, and against a server without the client API.

import assert from "node:assert/strict";
import {
  api,
  bubble,
  clickButton,
  edit,
  logIn,
  openWindowAs,
  sendMessage,
  startConversation,
  waitForText,
} from "./chat-helpers.mjs";
import { assertAccessible, testParams, withBrowser } from "./harness.mjs";

async function featureLevel1(alice) {
  await waitForText(alice, "The server is at feature level 1");
  await sendMessage(alice, "Before the upgrade");
  const bob = await openWindowAs(alice, "bob");
  await bubble(bob, "Before the upgrade").waitFor();
  assert.equal(await bubble(alice, "Before").getByRole("button").count(), 0);
  await assertAccessible(alice);
  await startConversation(alice, "##lobby");
  await sendMessage(alice, "In the room");
  assert.deepEqual(await alice.getByRole("alert").allTextContents(), [], "the notice already explains the failure");
  await startConversation(alice, "bob");
  await sendMessage(bob, "Live");
  await bubble(alice, "Live").waitFor();

  await api("/cluster/upgrade", {});
  await clickButton(bob, "Check again");
  await edit(bob, "Live", "After the upgrade");
  await bubble(alice, "After the upgrade").waitFor();
  await waitForText(bubble(alice, "Before the upgrade"), "✓✓ Read");
  for (const page of [alice, bob]) await page.getByText("feature level 1").waitFor({ state: "detached" });
}

async function withoutClientApi(alice) {
  await waitForText(alice, "The client API is off");
  await sendMessage(await openWindowAs(alice, "bob"), "Live only");
  await bubble(alice, "Live only").waitFor();
}

await withBrowser(async (open) => {
  await featureLevel1(await logIn(await open(testParams.pages[0])));
  await withoutClientApi(await logIn(await open(testParams.pages[1])));
});
