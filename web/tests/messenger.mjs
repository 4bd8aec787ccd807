// Three users use the chat page with only JWTs and a bucket, while the node that leads all slots is killed. No step
// needs a backend.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import {
  bubble,
  choose,
  clickButton,
  createGroup,
  enter,
  field,
  generatePhoto,
  openConversation,
  sendMessage,
  waitForText,
  waitForTexts,
} from "./chat-helpers.mjs";
import { assertAccessible, eventually, testParams, withBrowser } from "./harness.mjs";
import { startPushService } from "./push-service.mjs";

const { nodes, tokens, bucket, pushPort } = testParams;
const pageUrl = (node) => `http://${nodes[node].demo}/?to=`;
const pick = (where, name, mimeType, buffer) => where.locator("[type=file]").setInputFiles({ name, mimeType, buffer });
const photoBubble = (page) => page.getByRole("article").filter({ has: page.getByAltText("Sent by Ann") });
const expectWidth = (image, width) =>
  eventually(async () => assert.equal(await image.evaluate((image) => image.naturalWidth), width));

async function logIn(page, uid) {
  await field(page, "Stay logged in on this device").check();
  await enter(page, "JWT or token", tokens[uid]);
  await field(page, "Account").waitFor();
  return page.on("dialog", (dialog) => dialog.accept());
}

async function setProfile(ann, photo) {
  await choose(ann, "Account", "Profile");
  await enter(ann, "Name", "Ann");
  const dialog = ann.getByRole("dialog", { name: "Ann", exact: true });
  await pick(dialog, "me.jpg", "image/jpeg", photo);
  await expectWidth(dialog.locator("img"), 256);
  await clickButton(ann, "Close");
}

/** The node dies after it has stored the file's row, and before the upload ends. Returns the link. */
async function sendPhotoDuringFailure(ann, photo) {
  let upload;
  await ann.route(`${bucket}/**`, (route) =>
    route.request().method() === "PUT" ? (upload = route) : route.continue(),
  );
  await pick(ann, "sunset.jpg", "image/jpeg", photo);
  await eventually(() => assert.ok(upload));
  await ann.getByRole("progressbar", { name: "sunset.jpg" }).waitFor();
  process.kill(nodes[2].pid, "SIGKILL");
  await upload.continue();
  await eventually(async () => {
    if (await ann.getByText("Not confirmed").isVisible()) await clickButton(ann, "Retry");
    assert.equal(await photoBubble(ann).count(), 1);
  });
  await ann.unrouteAll();
  return ann.getByAltText("Sent by Ann").getAttribute("src");
}

async function reactAndMute(ann, bob) {
  // Bob opens the menu of the last message, which the list has, before the history arrives. The menu must stay open.
  let releaseHistory;
  const released = new Promise((resolve) => (releaseHistory = resolve));
  await bob.route("**/channel/messagesync", (route) => released.then(() => route.continue()));
  await bob.goto(pageUrl(1));
  await openConversation(bob, "Hikers");
  await expectWidth(bob.getByAltText("Sent by Ann"), 2000);
  await expectWidth(photoBubble(bob).locator(".avatar img"), 256);
  await clickButton(photoBubble(bob), "Message actions");
  // The page requests the receipts after it has applied the history.
  await Promise.all([bob.waitForResponse("**/channel/receipts"), releaseHistory()]);
  await bob.getByRole("menuitem", { name: "👍", exact: true }).click();
  await bob.unrouteAll({ behavior: "wait" });
  await waitForText(photoBubble(ann), "👍 1");
  await clickButton(bob, "Conversation settings");
  await clickButton(bob, "Mentions only");
  await bob.getByRole("button", { name: "Mentions only", pressed: true }).waitFor();
  await assertAccessible(bob);
}

async function onlyMentionNotifies(ann, cat, push) {
  await sendMessage(ann, "Nothing urgent");
  // A mention would replace a pending notification of the group. This later push shows that none is pending.
  await enter(cat, "User, #group or ##room", "bob");
  await sendMessage(cat, "Hello Bob");
  await eventually(async () => assert.match(String(await push.shown()), /Hello Bob/));
  await field(ann, "Message").fill("Bring tea, @b");
  await ann.getByRole("option", { name: "@bob" }).click();
  await clickButton(ann, "Send");
  await eventually(async () => assert.match(String(await push.shown()), /Bring tea, @bob/));
  const pushes = push.received.filter(({ channel_type }) => channel_type === 2);
  assert.deepEqual([...new Set(pushes.map(({ message_seq }) => message_seq))], [1, 3]);
  assert.ok(pushes.at(-1).mentioned);
}

async function newMemberSeesNothingEarlier(ann, cat) {
  await clickButton(ann, "Group details");
  await enter(ann, "Add members", "cat");
  await waitForText(field(ann, "Members"), "cat");
  await clickButton(ann, "Close");
  await sendMessage(ann, "Welcome");
  const history = cat.waitForResponse(
    (r) => r.url().endsWith("/messagesync") && r.ok() && r.request().postDataJSON()?.channel_type === 2,
  );
  await openConversation(cat, "Hikers");
  await history;
  await pick(ann, "plan.html", "text/html", Buffer.from("<h1>Plan</h1>"));
  const [download] = await Promise.all([
    cat.waitForEvent("download"),
    bubble(cat, "plan.html").getByRole("link").click(),
  ]);
  assert.equal(readFileSync(await download.path(), "utf8"), "<h1>Plan</h1>");
  await waitForTexts(cat, ["Welcome"]);
  assert.equal(await cat.getByRole("article").count(), 2);
}

async function recallRevokesLink(ann, link, photo) {
  assert.ok(photo.equals(Buffer.from(await (await fetch(link)).arrayBuffer())));
  await choose(photoBubble(ann), "Message actions", "Recall");
  await bubble(ann, "Message recalled").waitFor();
  assert.equal((await fetch(link)).status, 404);
}

async function consoleShowsPushFailure(open, cat, push) {
  push.status = 503;
  await openConversation(cat, "bob");
  await sendMessage(cat, "Are you there?");
  const page = await open(`http://${nodes[0].manager}/#/hooks`);
  await page.getByRole("row", { name: /127\.0\.0\.1.* failing .*503/ }).waitFor();
}

await withBrowser(async (open) => {
  const ann = await logIn(await open(pageUrl(0)), "ann");
  const bob = await logIn(await open(pageUrl(1), { viewport: { width: 375, height: 620 } }), "bob");
  const push = await startPushService(pushPort, bob);
  await clickButton(bob, "Turn on notifications");
  await bob.getByText("Turn on notifications").waitFor({ state: "detached" });
  await bob.close();

  const photo = Buffer.from(await ann.evaluate(generatePhoto), "base64");
  await setProfile(ann, photo);
  await createGroup(ann, "Hikers", "bob");
  const link = await sendPhotoDuringFailure(ann, photo);
  await eventually(async () => assert.match(String(await push.shown()), /ann: /i));

  const bobAgain = await bob.context().newPage();
  await reactAndMute(ann, bobAgain);
  await eventually(async () => assert.deepEqual(await push.shown(), [], "reading must close the notification"));
  await bobAgain.close();

  const cat = await logIn(await open(pageUrl(1)), "cat");
  await onlyMentionNotifies(ann, cat, push);
  await newMemberSeesNothingEarlier(ann, cat);
  await recallRevokesLink(ann, link, photo);
  await consoleShowsPushFailure(open, cat, push);
});
