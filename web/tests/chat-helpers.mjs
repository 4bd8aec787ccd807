// Helpers for the chat page tests: user actions and HTTP API calls.

import assert from "node:assert/strict";
import { testParams } from "./harness.mjs";

export const clickButton = (page, name) => page.getByRole("button", { name, exact: true }).click();
export const field = (page, label) => page.getByLabel(label, { exact: true });
export const bubble = (page, text) => page.getByRole("article").filter({ hasText: text });
export const texts = (page) => page.locator("article > p").allTextContents();
export const waitForText = (where, text) => where.getByText(text).waitFor();

export async function enter(page, label, text) {
  await field(page, label).fill(text);
  await page.keyboard.press("Enter");
}

/** Sends a message and waits until the server has confirmed it. */
export async function sendMessage(page, text) {
  await enter(page, "Message", text);
  await waitForText(bubble(page, text), "✓");
}

export async function logIn(page) {
  await clickButton(page, "Start chatting");
  await page.getByRole("log").waitFor();
  return page;
}

/** Clicks "Open UID's window" and returns the new window. */
export async function openWindowAs(page, uid) {
  const [popup] = await Promise.all([page.waitForEvent("popup"), clickButton(page, `Open ${uid}'s window`)]);
  return popup;
}

export async function api(path, body) {
  const request = { method: "POST", headers: { token: testParams.managerToken ?? "" }, body: JSON.stringify(body) };
  const response = await fetch(`http://${testParams.api}${path}`, request);
  const json = await response.json();
  assert.equal(response.status, 200, `${path}: ${JSON.stringify(json)}`);
  return json;
}

/** Sends a message from one user to another through the HTTP API. */
export async function sendViaApi(from_uid, channel_id, content, extra = {}) {
  const payload = Buffer.from(JSON.stringify(content)).toString("base64");
  const { data } = await api("/message/send", { from_uid, channel_id, channel_type: 1, payload, ...extra });
  assert.equal(data.reason, 1);
}

export const startConversation = (page, name) => enter(page, "User, #group or ##room", name);
export const openConversation = (page, name) => page.getByRole("listitem").getByText(name, { exact: true }).click();

export async function reload(page) {
  await page.reload();
  await logIn(page);
}

/** Edits the message that contains `text`, and waits until the editor has closed. */
export async function edit(page, text, newText) {
  await clickButton(bubble(page, text), "Edit");
  await enter(page, "Edit message", newText);
  await field(page, "Message").waitFor();
}

export async function recall(page, text) {
  page.once("dialog", (dialog) => dialog.accept());
  await clickButton(bubble(page, text), "Recall");
  await bubble(page, text).waitFor({ state: "detached" });
}

/** Waits until the open conversation shows exactly the text messages `expected`. */
export async function waitForTexts(page, expected) {
  for (const [index, text] of expected.entries()) {
    await page
      .locator("article > p")
      .nth(index)
      .and(page.getByText(text, { exact: true }))
      .waitFor();
  }
  await page.locator("article > p").nth(expected.length).waitFor({ state: "detached" });
}

/** Drops the timer of the client's `POLL_INTERVAL_MS`, which would hide a hint that the client does not handle. */
export function disablePolling() {
  const start = setTimeout;
  globalThis.setTimeout = (action, delay, ...rest) => start(delay === 30_000 ? () => {} : action, delay, ...rest);
}
