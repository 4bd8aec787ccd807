// The chat page over TLS, at a server that wants tokens of people, and the manager token at its HTTP API.

import assert from "node:assert/strict";
import { api, bubble, field, logIn, sendViaApi, clickButton, sendMessage, waitForText, texts } from "./chat-helpers.mjs";
import { assertAccessible, withBrowser, testParams } from "./harness.mjs";

for (const uid of ["alice", "bob"]) await api("/user/token", { uid, token: `secret of ${uid}`, device_flag: 1 });
await sendViaApi("bob", "alice", { type: 1, content: "from before" });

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

  const [bob] = await Promise.all([alice.context().waitForEvent("page"), clickButton(alice, "Open bob's window")]);
  await field(bob, "Token").fill("secret of bob");
  await bob.getByLabel("Manager token").fill(testParams.managerToken);
  await logIn(bob);
  await bubble(bob, "from before").waitFor();
  await sendMessage(bob, "live");
  await waitForText(bubble(bob, "live"), "✓✓ Read");
  assert.deepEqual(await texts(alice), ["live"], "no history without the manager token");

  assert.deepEqual([...origins].sort(), ["https://localhost", "wss://localhost"], "all requests must use TLS");
  const persisted = await bob.evaluate(() => [location.search, document.cookie, localStorage.length, sessionStorage.length]);
  assert.deepEqual(persisted, ["?uid=bob&to=alice", "", 0, 0], "tokens must not be persisted");
});
