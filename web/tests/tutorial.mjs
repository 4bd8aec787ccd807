// Follows step 4 of docs/guide/tutorial.md in the app that the tutorial builds.

import assert from "node:assert/strict";
import { clickButton, disablePolling, enter, field, waitForText } from "./chat-helpers.mjs";
import { testParams, withBrowser } from "./harness.mjs";

async function logIn(page, uid, password, peer) {
  await field(page, "User").fill(uid);
  await field(page, "Password").fill(password);
  await enter(page, "Chat with", peer);
}

/** The app replaces its list after each event, which could happen between the two halves of a mouse click. */
const pressButton = (page, name) => page.getByRole("button", { name }).dispatchEvent("click");

assert.equal((await fetch(`${testParams.page}secret`)).status, 404);
assert.equal((await fetch(`${testParams.page}login`, { method: "POST", body: '{"uid":"eve"}' })).status, 401);

await withBrowser(async (open) => {
  const [alice, bob] = [await open(testParams.page), await open(testParams.page)];
  await logIn(alice, "alice", "banana", "bob");
  await waitForText(alice, "Wrong user or password");
  await logIn(alice, "alice", "apple", "bob");
  await enter(alice, "Message", "Hello");
  await waitForText(alice, "alice: Hello Edit");
  await logIn(bob, "bob", "banana", "alice");
  await waitForText(bob, "alice: Hello");
  await waitForText(alice, "alice: Hello (read)");
  await field(bob, "Message").fill("Oops");
  await clickButton(bob, "Send");
  await waitForText(alice, "bob: Oops");

  alice.once("dialog", (dialog) => dialog.accept("你好"));
  await pressButton(alice, "Edit");
  await pressButton(bob, "Recall");
  async function expectChanges(page) {
    await waitForText(page, "alice: 你好 (edited)");
    await waitForText(page, "bob: This message was recalled.");
    assert.equal(await page.locator("#error").textContent(), "");
  }
  await expectChanges(alice);
  await expectChanges(bob);
  await bob.reload();
  await logIn(bob, "bob", "banana", "alice");
  await expectChanges(bob);
}, disablePolling);
