// Tests every page of the console on the first node of a three-node cluster.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import {
  MARKUP,
  TEAM,
  TOKEN,
  api,
  card,
  createFixture,
  payload,
  row,
  url,
  waitForText,
  waitUntil,
  waitUntilLoaded,
} from "./console-fixture.mjs";
import { assertAccessible, screenshot, testParams, withBrowser } from "./harness.mjs";

const clickButton = (within, name) => within.getByRole("button", { name, exact: true }).click();
const clickLink = (within, name) => within.getByRole("link", { name, exact: true }).first().click();

async function enter(page, label, text) {
  await page.getByLabel(label).fill(text);
  await page.keyboard.press("Enter");
}

async function search(page, text) {
  await enter(page, "message ID or client_msg_no", text);
  await waitForText(page, `Results for ${text}`);
}

async function checkAppearance(page, name) {
  await waitUntilLoaded(page);
  await assertAccessible(page);
  await page.evaluate(() => scrollTo(0, 0));
  await page.mouse.move(0, 0);
  if (name) await screenshot(page, `console-${name}`);
}

async function overview(page, { mallory }) {
  // Generate traffic: two minutes to fill the charts for the screenshot, otherwise one second.
  for (let n = 0, end = Date.now() + (process.env.UPDATE ? 120_000 : 1_000); Date.now() < end; n++) {
    await Promise.all([mallory("alice", `Offer ${n}`), sleep(150 + 100 * Math.sin(n / 40))]);
  }
  await page.getByLabel("Time range").selectOption("Last 2 minutes");
  await waitForText(page.getByRole("status"), "The server is healthy.");
  await waitForText(page, /^4 open$/);
  await page
    .getByRole("img", { name: /^P50: max [\d.]+ m?s/ })
    .nth(1)
    .waitFor();
  await row(page, /not a member \(3\) \d 1$/).waitFor();
  await checkAppearance(page, "overview");
  await page.getByLabel("Node", { exact: true }).selectOption("Node 3");
  await waitForText(page, /^0 open$/);
  await waitForText(page, /^– P50$/);
}

async function delivery(page, { lunch }) {
  async function diagnose(uid, expected) {
    await enter(page, "Recipient UID", uid);
    await waitForText(page.getByRole("status"), expected);
  }
  async function find(text) {
    await search(page, text);
    await card(page, "Messages").getByRole("link").first().click();
  }
  await find("spam-1");
  await waitForText(page, "The server rejected this message: the sender is not a member");
  await find("gift-1");
  await diagnose("carol", "restricted audience that does not include carol");
  await find(lunch);
  await diagnose("bob", "Delivered to bob: App bob-phone acknowledged it");
  await diagnose("dave", "App dave-phone has not acknowledged it");
  await diagnose("erin", "erin was added to the channel after this message");
  await diagnose("mallory", "mallory is not a member");
  await diagnose("carol", "carol was offline");
  await waitForText(card(page, "Recipient"), "webhook accepted it");
  await waitForText(card(page, "Recipient"), "#1");
  await checkAppearance(page, "delivery");
}

/** Without timeline data, the console must report an unknown status and not wrongly claim that a user is excluded. */
async function deliveryWithoutTimeline(page) {
  await page.route("**/timeline?*", (route) => route.fulfill({ json: { complete_since_ms: null, steps: [] } }));
  async function sendAndOpen(client_msg_no, uid, extra) {
    await api("/message/send", { from_uid: "alice", client_msg_no, payload: payload("brief"), ...extra });
    let found;
    await waitUntil("the message", async () => (found = (await api(`/message/locate?id=${client_msg_no}`)).items[0]));
    await page.goto(`${url}#/message?id=${found.message_idstr}&uid=${uid}`);
    return found.message_seq;
  }
  const unknown = (uid) => waitForText(page.getByRole("status"), `Delivery status for ${uid} is unknown`);
  await sendAndOpen("command-1", "dave", { channel_id: "dave", channel_type: 1, header: { sync_once: 1 } });
  await unknown("dave");
  const seq = await sendAndOpen("brief-1", "carol", { ...TEAM, subscribers: ["bob"] });
  await waitForText(page.getByRole("status"), "has a restricted audience");
  await api("/message/delete", { ...TEAM, message_seqs: [seq] });
  await unknown("carol");
  await page.unrouteAll();
}

async function channels(page) {
  await clickLink(page, "Channels");
  await row(page, /^team Group 5 3 /).waitFor();
  await row(page, /^support-room-2 banned/).waitFor();
  await checkAppearance(page, "channels");
  await clickButton(page, "Next");
  await waitForText(page, "support-room-29");
  await enter(page, "ID prefix", "te");
  await waitForText(page, "team");
  assert.equal(await page.getByRole("row").count(), 2);
  await search(page, "team");
  await checkAppearance(page);
  await clickLink(page, "team");
  await waitForText(card(page, "Members"), "erin");
  await waitForText(page, MARKUP);
  await waitForText(page, "Who buys");
  await checkAppearance(page);
}

async function users(page) {
  await clickLink(page, "Users");
  await row(page, "bob online App (master)").waitFor();
  await row(page, "carol offline").waitFor();
  await checkAppearance(page);
  await search(page, "bob");
  await clickLink(page, "bob");
  await row(card(page, "Connections"), /bob-phone 127.0.0.1 .* 2$/).waitFor();
  await row(page, /^alice ↔ bob Person \d+ 28$/).waitFor();
  await checkAppearance(page, "user");
  await page.goto(`${url}#/user?uid=bo`);
  await waitForText(card(page, "Connections"), /^None$/);
}

async function messages(page) {
  await clickLink(page, "Messages");
  await clickLink(page, "alice ↔ bob Person");
  await waitForText(page, "太好了，辛苦了！");
  await checkAppearance(page, "messages");
  await clickButton(page, "Older");
  await waitForText(page, "Build 1 has passed.");
  assert.equal(await page.locator(".bubble").count(), 3);
  await clickLink(page, "#2");
  await waitForText(page, "Delivered to bob");
}

async function hooks(page, { alice, backend }) {
  await clickLink(page, "Hooks");
  await clickButton(page, "Send test event");
  await waitForText(page, "webhook: accepted");
  assert.equal(backend.accepted.filter((call) => call === "/?event=webhook.test []").length, 1);
  await alice("bob", "Here is the invoice.", "invoice-7");
  const deadLetters = card(page, "Dead letters");
  // The error omits the body of the response, which could quote a message.
  await row(deadLetters, /alice ↔ bob #29 status 500 Internal Server Error View/).waitFor();
  await row(card(page, "Recent calls"), /msg.notify failed status 500/).waitFor();
  await checkAppearance(page, "hooks");
  await clickButton(deadLetters, "View");
  await waitForText(deadLetters, '"client_msg_no": "invoice-7"');
  backend.rejectText = "webhook.test";
  await clickButton(deadLetters, "Retry");
  await waitUntil("the retried dead letter to reach the backend", () =>
    backend.accepted.some((call) => call.includes("invoice-7")),
  );
  await waitForText(deadLetters, /^None$/);
  await clickButton(page, "Send test event");
  await waitForText(page, "webhook: status 500");
}

async function dropAndRetryAll(page, { alice, backend }) {
  const deadLetters = card(page, "Dead letters");
  backend.rejectText = "reminder-";
  const rows = [];
  for (const n of [0, 1, 2]) {
    const { messageSeq } = await alice("bob", "Please pay.", `reminder-${n}`);
    rows.push(row(deadLetters, `alice ↔ bob #${messageSeq}`));
    await rows[n].waitFor();
  }
  backend.rejectText = "";
  page.once("dialog", (dialog) => dialog.accept());
  await clickButton(rows[0], "Drop");
  await rows[0].waitFor({ state: "detached" });
  await clickButton(deadLetters, "Retry all");
  const isDelivered = (n) => backend.accepted.some((call) => call.includes(`reminder-${n}`));
  await waitUntil("the retried dead letters to reach the backend", () => [1, 2].every(isDelivered));
  await waitForText(deadLetters, /^None$/);
  assert.ok(!isDelivered(0), "a dropped dead letter must not be delivered");
}

async function plugins(page) {
  await clickLink(page, "Plugins");
  await page.getByLabel("Node", { exact: true }).selectOption("Node 2");
  await page.reload();
  await waitForText(card(page, "translate.wkp"), "cannot read dictionary.txt");
  await waitForText(card(page, "translate.wkp"), "exit status: 3");
  await page.getByLabel("The word to hide").fill("spoiler");
  await page.getByLabel("API key").fill(TOKEN);
  await clickButton(page, "Save");
  await waitForText(page, /configured: .*'key': '\*+'.*spoiler/);
  await checkAppearance(page, "plugins");
}

async function moderation(page, { alice }) {
  page.on("dialog", (dialog) => dialog.accept());
  for (const to of ["team", "bob"]) {
    const { messageId } = await alice(to, "An insult");
    await waitUntil("the message", async () => (await api(`/message/locate?id=${messageId}`)).items[0]);
    await page.goto(`${url}#/message?id=${messageId}`);
    await waitForText(page, "An insult");
    await clickButton(page, "Recall");
    await waitForText(card(page, "Message"), "This message was recalled.");
    await clickButton(page, "Delete");
    await waitForText(page, "No stored message has this ID");
  }
  await api("/channel/info", { channel_id: "carol", channel_type: 1, whitelist_only: 1 });
  await page.goto(`${url}#/user?uid=carol`);
  for (const [button, expected] of [
    ["Ban from sending", "0,1,1"],
    ["Ban", "1,1,1"],
    ["Allow sending", "1,0,1"],
    ["Lift ban", "0,0,1"],
  ]) {
    await clickButton(page, button);
    await page.getByRole("button", { name: button, exact: true }).waitFor({ state: "detached" });
    const { ban, send_ban, whitelist_only } = await api("/channel/info?channel_id=carol&channel_type=1");
    assert.equal([ban, send_ban, whitelist_only].join(), expected, button);
  }
}

/** Runs after `moderation`, whose listener accepts the dialogs. */
async function reports(page, { alice }) {
  const report = (message_idstr, reason) =>
    api("/message/report", { ...TEAM, login_uid: "bob", message_idstr, reason });
  await report((await alice("team", MARKUP)).messageId, `<b>${MARKUP}</b>`);
  // The copy ends within a character.
  await report((await alice("team", `a${"辱".repeat(6000)}`)).messageId, "long");
  await api("/user/report", { login_uid: "bob", reported_uid: "mallory" });
  await clickLink(page, "Reports");
  const [first, long, user] = [0, 1, 2].map((n) => page.getByRole("article").nth(n));
  await waitForText(first, `<b>${MARKUP}</b>`);
  await waitForText(long, "a辱辱辱");
  await waitForText(long, "The report keeps the first 16.4 kB of 18 kB.");
  await checkAppearance(page);
  assert.equal(await page.locator("main img, main dd b").count(), 0);

  await clickButton(first, "Recall");
  await waitForText(first, /^recalled$/);
  await clickButton(first, "Delete");
  await waitForText(first, /^deleted$/);
  await clickButton(user, "Ban from sending");
  await waitForText(user, "sending banned");
  await long.getByRole("link", { name: /^\d+$/ }).click();
  await waitForText(card(page, "Message"), "a辱辱辱");
  await page.goBack();
  assert.equal(await first.locator("pre").first().innerText(), MARKUP, "the copy must outlive the message");
  for (const last of [user, long, first]) {
    await clickButton(first, "Resolve");
    await last.waitFor({ state: "detached" });
  }
  await waitForText(page, "No open reports.");
  assert.deepEqual((await api("/reports")).items, []);
}

/** A real transfer is too short to observe, so the page gets a modified response. */
async function slotDuringTransfer(page) {
  const slots = await api("/cluster/slots");
  const json = slots.map((slot) => (slot.id === 0 ? { ...slot, leader_id: 1, moving_to: 2 } : slot));
  await page.route("**/cluster/slots*", (route) => route.fulfill({ json }));
  await clickLink(page, "Cluster");
  await waitForText(page, "1 transferring leadership");
  await page.getByRole("radio", { name: "0 1 →", exact: true }).waitFor();
  await waitForText(card(page, "Slot 0"), "1 → 2");
  await page.unroute("**/cluster/slots*");
}

async function cluster(page) {
  await clickLink(page, "Cluster");
  await waitForText(page, "Nodes ready: 3 of 3. Slots: 0 leaderless, 0 transferring leadership, 0 under-replicated.");
  await waitForText(page, /Feature level: \d+\./);
  await checkAppearance(page, "cluster");
  await page.getByRole("radio", { name: /^9 1$/ }).check();
  await clickButton(card(page, "Slot 9"), "Transfer to node 2");
  await page.getByRole("radio", { name: /^9 2$/ }).waitFor();
  process.kill(testParams.nodes[2].pid, "SIGKILL");
  await row(page, /^3 unreachable .* – 0 0 \/ 64\b/).waitFor();
  await clickLink(page, "Overview");
  await waitForText(page.getByRole("status"), /node 3/i);
}

await withBrowser(async (open) => {
  const fixture = await createFixture();
  const page = await open(url, { viewport: { width: 1280, height: 920 } });
  const [called, responses] = [new Set(), []];
  page.on("response", (response) => {
    if (response.request().resourceType() !== "fetch") return;
    called.add(new URL(response.url()).pathname.replace("wk.plugin.example", "{plugin}"));
    response.text().then(
      (text) => responses.push(text),
      () => {},
    );
  });
  const pages = [overview, delivery, channels, users, messages, hooks, dropAndRetryAll, plugins];
  for (const visit of [...pages, deliveryWithoutTimeline, moderation, reports, slotDuringTransfer, cluster])
    await visit(page, fixture);

  const { paths } = await api("/openapi.json");
  assert.deepEqual(
    [...called].filter((path) => !paths[path]),
    ["/manager/session"],
    "the console must call only documented routes",
  );
  assert.ok(responses.length > 50, `only ${responses.length} responses were checked`);
  assert.ok(!responses.join().includes(TOKEN), "secrets must not reach the browser");
});
