// Tests the chat page over TLS, against a server that requires a JWT or a stored token, and has a manager token.

import assert from "node:assert/strict";
import {
  api,
  bubble,
  clickButton,
  disablePolling,
  edit,
  field,
  logIn,
  openWindowAs,
  sendMessage,
  sendViaApi,
  startConversation,
  waitForText,
} from "./chat-helpers.mjs";
import { assertAccessible, testParams, withBrowser } from "./harness.mjs";

for (const uid of ["alice", "bob", "carol"])
  await api("/user/token", { uid, token: `secret of ${uid}`, device_flag: 1 });
await sendViaApi("bob", "alice", { type: 1, content: "from before" });
await sendViaApi("bob", "carol", { type: 1, content: "for carol" });

/** The uid in the JWTs has Chinese characters and a colon, which both need encoding in the Authorization header. */
async function jwtLogin(page) {
  await field(page, "JWT or token").fill(testParams.jwts.expired);
  await clickButton(page, "Start chatting");
  await waitForText(page, "Your token has expired");
  await field(page, "JWT or token").fill(testParams.jwts.valid);
  await logIn(page);
  await waitForText(page, "Logged in as 小明:1");
  await sendMessage(page, "hello");
  await edit(page, "hello", "with a JWT");
  await bubble(page, "with a JWT").waitFor();

  // With this clock, the page considers its JWT due for renewal.
  await page.evaluate(() => void (Date.now = () => new Date().getTime() + 86_400_000));
  await page.getByLabel("New JWT").fill(testParams.jwts.valid);
  const renewal = page.waitForResponse((r) => r.url().endsWith("/session/renew") && r.request().method() === "POST");
  await clickButton(page, "Renew");
  assert.deepEqual(await (await renewal).json(), { renewed: true });

  await api("/user/device_quit", { uid: "小明:1", device_flag: -1 });
  await clickButton(page, "Reconnect");
  await waitForText(page, "Your token is no longer valid");
  await page.reload();
  await field(page, "JWT or token").waitFor();
  assert.equal(await page.evaluate(() => sessionStorage.length), 0, "a rejected token must be forgotten");
}

await withBrowser(async (open) => {
  const alice = await open(testParams.pages[0], { ignoreHTTPSErrors: true });
  const origins = new Set();
  const recordOrigin = (call) => origins.add(call.url().split(":", 2).join(":"));
  alice.on("request", recordOrigin).on("websocket", recordOrigin);
  await field(alice, "JWT or token").fill("a guess");
  await clickButton(alice, "Start chatting");
  await waitForText(alice, "Invalid token for alice");
  await assertAccessible(alice);

  await field(alice, "JWT or token").fill("secret of alice");
  await logIn(alice);
  await bubble(alice, "from before").waitFor();
  await waitForText(alice, "Read receipts are off");

  // Alice's window does not know Bob's token, so the new window asks for it.
  const bob = await openWindowAs(alice, "bob");
  await waitForText(bob, "Enter bob's token to continue");
  assert.equal(await field(bob, "JWT or token").inputValue(), "", "Alice's token must not be passed on");
  await field(bob, "JWT or token").fill("secret of bob");
  await logIn(bob);
  await bubble(bob, "from before").waitFor();
  await sendMessage(bob, "live");
  await edit(bob, "live", "with a stored token");
  await bubble(alice, "with a stored token").waitFor();

  assert.deepEqual([...origins].sort(), ["https://localhost", "wss://localhost"], "all requests must use TLS");
  // The token field of a new window has the focus.
  await bob.setViewportSize({ width: 960, height: 620 });
  await startConversation(bob, "carol");
  const carol = await openWindowAs(bob, "carol");
  await waitForText(carol, "Enter carol's token to continue");
  assert.equal(carol.url(), `${testParams.pages[0]}?uid=carol&to=bob`, "tokens must not be in the URL");
  // An oversized sync has conversations without messages.
  const row = { channel_id: "oversized", channel_type: 1, unread: 1, last_msg_seq: 1, recents: [] };
  await carol.route("**/conversation/sync", (route) => route.fulfill({ json: [row] }));
  await carol.keyboard.type("secret of carol\n");
  await bubble(carol, "for carol").waitFor();
  // The window is too narrow to show the list.
  await carol.getByText("oversized").waitFor({ state: "attached" });

  const browserState = () => [location.search, document.cookie, localStorage.length, sessionStorage.length];
  assert.deepEqual(await bob.evaluate(browserState), ["?uid=bob&to=carol", "", 0, 1], "tokens must stay in the tab");
  assert.deepEqual(await carol.evaluate(browserState), ["?uid=carol&to=bob", "", 0, 1], "tokens must stay in the tab");

  await jwtLogin(await open(testParams.pages[0], { ignoreHTTPSErrors: true }));
}, disablePolling);
