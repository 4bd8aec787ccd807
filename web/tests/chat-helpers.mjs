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
  await page.getByRole("log").waitFor();
}

export async function choose(where, menu, name) {
  await clickButton(where, menu);
  await where.getByRole("menuitem", { name, exact: true }).click();
}

export const messageAction = (page, text, name) => choose(bubble(page, text), "Message actions", name);

export async function createGroup(page, name, uids) {
  await clickButton(page, "New group");
  await field(page, "Name").fill(name);
  await enter(page, "Add members", uids);
  await page.getByRole("heading", { name }).waitFor();
}

/** Returns the items in the menu of the message that contains `text`. */
export async function listActions(page, text) {
  await clickButton(bubble(page, text), "Message actions");
  const items = await page.getByRole("menuitem").allTextContents();
  await page.keyboard.press("Escape");
  await page.locator("[role=menu]").waitFor({ state: "detached" });
  return items;
}

/** Edits the message that contains `text`, and waits until the editor has closed. */
export async function edit(page, text, newText) {
  await messageAction(page, text, "Edit");
  await enter(page, "Edit message", newText);
  await field(page, "Message").waitFor();
}

export async function recall(page, text) {
  page.once("dialog", (dialog) => dialog.accept());
  await messageAction(page, text, "Recall");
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

/** Returns a photo-sized JPEG as base64. Runs in the browser. */
export function generatePhoto() {
  const canvas = Object.assign(document.createElement("canvas"), { width: 2000, height: 600 });
  const context = canvas.getContext("2d");
  const sky = context.createLinearGradient(0, 0, 0, 600);
  sky.addColorStop(0, "#7c8fd0");
  sky.addColorStop(0.8, "#ffc98b");
  for (const [color, path] of [
    [sky, "M0 0h2000v600H0z"],
    ["#fff3d1", "M1300 300a110 110 0 110 1z"],
    ["#75689c", "M0 460l420-290 330 240 220-130 430 220 360-210 240 140v170H0z"],
    ["#3d3c66", "M0 540l240-100 400 110 470-150 480 160 410-90v130H0z"],
  ]) {
    context.fillStyle = color;
    context.fill(new Path2D(path));
  }
  return canvas.toDataURL("image/jpeg").split(",")[1];
}
