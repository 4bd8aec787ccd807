// Every page of the console, at the first of three nodes.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { MARKUP, TEAM, TOKEN, api, card, payload, row, sees, settled, until, url, world } from "./console-world.mjs";
import { accessible, browse, given, picture } from "./harness.mjs";

const press = (within, name) => within.getByRole("button", { name, exact: true }).click();
const follow = (within, name) => within.getByRole("link", { name, exact: true }).first().click();

async function enter(page, label, text) {
  await page.getByLabel(label).fill(text);
  await page.keyboard.press("Enter");
}

async function search(page, text) {
  await enter(page, "message id or client number", text);
  await sees(page, `Results for ${text}`);
}

async function judge(page, name) {
  await settled(page);
  await accessible(page);
  await page.evaluate(() => scrollTo(0, 0));
  await page.mouse.move(0, 0);
  if (name) await picture(page, `console-${name}`);
}

async function start(page, { mallory }) {
  // The picture wants two minutes of charts, and the test only something that is recent.
  for (let n = 0, end = Date.now() + (process.env.UPDATE ? 120_000 : 1_000); Date.now() < end; n++) {
    await Promise.all([mallory("alice", `Offer ${n}`), sleep(150 + 100 * Math.sin(n / 40))]);
  }
  await page.getByLabel("Time range").selectOption("2 minutes");
  await sees(page.getByRole("status"), "The server is healthy.");
  await sees(page, /^4 open$/);
  await page
    .getByRole("img", { name: /^P50: at most [\d.]+ m?s/ })
    .nth(1)
    .waitFor();
  await row(page, /not a member \(3\) \d 1$/).waitFor();
  await judge(page, "start");
  await page.getByLabel("Node", { exact: true }).selectOption("Node 3");
  await sees(page, /^0 open$/);
  await sees(page, /^– P50$/);
}

async function delivery(page, { lunch }) {
  async function explain(uid, answer) {
    await enter(page, "uid of the recipient", uid);
    await sees(page.getByRole("status"), answer);
  }
  async function find(text) {
    await search(page, text);
    await card(page, "Messages").getByRole("link").first().click();
  }
  await find("spam-1");
  await sees(page, "The server refused this message: the sender is not a member");
  await find("gift-1");
  await explain("carol", "for some members only, and carol is not among them");
  await find(lunch);
  await explain("bob", "bob got it: App bob-phone acknowledged it");
  await explain("dave", "App dave-phone has not acknowledged it");
  await explain("erin", "erin was put on the list of members after this message");
  await explain("mallory", "mallory is not a member");
  await explain("carol", "carol was offline");
  await sees(card(page, "Recipient"), "webhook accepted it");
  await sees(card(page, "Recipient"), "#1");
  await judge(page, "delivery");
}

/** When the trail has forgotten a message, nobody is called a stranger who is none. */
async function withoutTheTrail(page) {
  await page.route("**/timeline?*", (route) => route.fulfill({ json: { complete_since_ms: null, steps: [] } }));
  async function show(client_msg_no, uid, more) {
    await api("/message/send", { from_uid: "alice", client_msg_no, payload: payload("brief"), ...more });
    let found;
    await until("the message", async () => (found = (await api(`/message/locate?id=${client_msg_no}`)).items[0]));
    await page.goto(`${url}#/message?id=${found.message_idstr}&uid=${uid}`);
    return found.message_seq;
  }
  const unknown = (uid) => sees(page.getByRole("status"), `Whether it was pushed to ${uid} is not known`);
  await show("command-1", "dave", { channel_id: "dave", channel_type: 1, header: { sync_once: 1 } });
  await unknown("dave");
  const seq = await show("brief-1", "carol", { ...TEAM, subscribers: ["bob"] });
  await sees(page.getByRole("status"), "for some members only");
  await api("/message/delete", { ...TEAM, message_seqs: [seq] });
  await unknown("carol");
  await page.unrouteAll();
}

async function channels(page) {
  await follow(page, "Channels");
  await row(page, /^team Group 5 3 /).waitFor();
  await row(page, /^support-room-2 banned/).waitFor();
  await judge(page, "channels");
  await press(page, "Next");
  await sees(page, "support-room-29");
  await enter(page, "Id begins with", "te");
  await sees(page, "team");
  assert.equal(await page.getByRole("row").count(), 2);
  await search(page, "team");
  await judge(page);
  await follow(page, "team");
  await sees(card(page, "Members"), "erin");
  await sees(page, MARKUP);
  await sees(page, "Who buys");
  await judge(page);
}

async function people(page) {
  await follow(page, "People");
  await row(page, "bob online App (master)").waitFor();
  await row(page, "carol offline").waitFor();
  await judge(page);
  await search(page, "bob");
  await follow(page, "bob");
  await row(card(page, "Connections"), /bob-phone 127.0.0.1 .* 2$/).waitFor();
  await row(page, /^alice ↔ bob Person \d+ 28$/).waitFor();
  await judge(page, "person");
  await page.goto(`${url}#/person?uid=bo`);
  await sees(card(page, "Connections"), "None.");
}

async function messages(page) {
  await follow(page, "Messages");
  await follow(page, "alice ↔ bob Person");
  await sees(page, "太好了，辛苦了！");
  await judge(page, "messages");
  await press(page, "Older");
  await sees(page, "Build 1 has passed.");
  assert.equal(await page.locator(".bubble").count(), 3);
  await follow(page, "#2");
  await sees(page, "bob got it");
}

async function hooks(page, { alice, told }) {
  await follow(page, "Hooks");
  await press(page, "Send a test event");
  await sees(page, "webhook: accepted");
  assert.equal(told.accepted.filter((call) => call === "/?event=webhook.test []").length, 1);
  await alice("bob", "Here is the invoice.", "invoice-7");
  const letters = card(page, "Dead letters");
  await row(letters, /alice ↔ bob #29 .*no such invoice/).waitFor();
  await row(card(page, "Last calls"), /msg.notify failed status 500/).waitFor();
  await judge(page, "hooks");
  await press(letters, "Show");
  await sees(letters, '"client_msg_no": "invoice-7"');
  told.rejects = "webhook.test";
  await press(letters, "Again");
  await until("the letter at the back end", () => told.accepted.some((call) => call.includes("invoice-7")));
  await sees(letters, "None.");
  await press(page, "Send a test event");
  await sees(page, "webhook: status 500");
}

async function plugins(page) {
  await follow(page, "Plugins");
  await page.getByLabel("Node", { exact: true }).selectOption("Node 2");
  await page.reload();
  await sees(card(page, "translate.wkp"), "cannot read dictionary.txt");
  await sees(card(page, "translate.wkp"), "exit status: 3");
  await page.getByLabel("The word to hide").fill("spoiler");
  await page.getByLabel("API key").fill(TOKEN);
  await press(page, "Save");
  await sees(page, /configured: .*'key': '\*+'.*spoiler/);
  await judge(page, "plugins");
}

async function cluster(page) {
  await follow(page, "Cluster");
  await sees(page, "Nodes ready: 3 of 3. Slots: 0 without a leader, 0 moving, 0 with a replica behind.");
  await judge(page, "cluster");
  await page.getByRole("radio", { name: /^9 1$/ }).check();
  await press(card(page, "Slot 9"), "Hand to node 2");
  await page.getByRole("radio", { name: /^9 2$/ }).waitFor();
  process.kill(given.nodes[2].pid, "SIGKILL");
  await row(page, /^3 unreachable .* – 0 64$/).waitFor();
  await follow(page, "Start");
  await sees(page.getByRole("status"), /node 3/i);
}

await browse(async (open) => {
  const cast = await world();
  const page = await open(url, { viewport: { width: 1280, height: 920 } });
  const [called, answers] = [new Set(), []];
  page.on("response", (response) => {
    if (response.request().resourceType() !== "fetch") return;
    called.add(new URL(response.url()).pathname.replace("wk.plugin.example", "{plugin}"));
    response.text().then(
      (text) => answers.push(text),
      () => {},
    );
  });
  for (const visit of [start, delivery, channels, people, messages, hooks, plugins, withoutTheTrail, cluster])
    await visit(page, cast);

  const { paths } = await api("/openapi.json");
  assert.deepEqual(
    [...called].filter((path) => !paths[path]),
    ["/manager/session"],
    "it calls only documented routes",
  );
  assert.ok(answers.length > 50, `only ${answers.length} answers were looked at`);
  assert.ok(!answers.join().includes(TOKEN), "no secret reaches the browser");
});
