// Tests the chat page over TLS, against a server that requires user tokens and the manager token.

import assert from "node:assert/strict";
import {
  api,
  bubble,
  clickButton,
  enter,
  field,
  logIn,
  openWindowAs,
  sendMessage,
  sendViaApi,
  texts,
  waitForText,
} from "./chat-helpers.mjs";
import { assertAccessible, testParams, withBrowser } from "./harness.mjs";

for (const uid of ["alice", "bob", "carol"])
  await api("/user/token", { uid, token: `secret of ${uid}`, device_flag: 1 });
await sendViaApi("bob", "alice", { type: 1, content: "from before" });
await sendViaApi("bob", "carol", { type: 1, content: "for carol" });

await withBrowser(async (open) => {
  const alice = await open(testParams.pages[0], { ignoreHTTPSErrors: true });
  const origins = new Set();
  const recordOrigin = (call) => origins.add(call.url().split(":", 2).join(":"));
  alice.on("request", recordOrigin).on("websocket", recordOrigin);
  await field(alice, "Token").fill("a guess");
  await clickButton(alice, "Start chatting");
  await waitForText(alice, "Invalid token for alice");
  await assertAccessible(alice);

  await field(alice, "Token").fill("secret of alice");
  await logIn(alice);
  await waitForText(alice, "require a valid manager token");

  // Alice's window does not know Bob's token, so the new window asks for it.
  const bob = await openWindowAs(alice, "bob");
  await waitForText(bob, "Enter bob's token to continue");
  assert.equal(await field(bob, "Token").inputValue(), "", "Alice's token must not be passed on");
  await field(bob, "Token").fill("secret of bob");
  await bob.getByLabel("Manager token").fill(testParams.managerToken);
  await logIn(bob);
  await bubble(bob, "from before").waitFor();
  await sendMessage(bob, "live");
  await waitForText(bubble(bob, "live"), "✓✓ Read");
  assert.deepEqual(await texts(alice), ["live"], "no history without the manager token");

  assert.deepEqual([...origins].sort(), ["https://localhost", "wss://localhost"], "all requests must use TLS");
  // A new window inherits the manager token, and its token field has the focus.
  await bob.setViewportSize({ width: 960, height: 620 });
  await enter(bob, "User ID or #group", "carol");
  const carol = await openWindowAs(bob, "carol");
  await waitForText(carol, "Enter carol's token to continue");
  assert.equal(carol.url(), `${testParams.pages[0]}?uid=carol&to=bob`, "tokens must not be in the URL");
  await carol.keyboard.type("secret of carol\n");
  await bubble(carol, "for carol").waitFor();

  const browserState = () => [location.search, document.cookie, localStorage.length, sessionStorage.length];
  assert.deepEqual(await bob.evaluate(browserState), ["?uid=bob&to=alice", "", 0, 0], "tokens must not be persisted");
  assert.deepEqual(await carol.evaluate(browserState), ["?uid=carol&to=bob", "", 0, 0], "tokens must not be persisted");
});
