// The chat page over TLS, at a server that wants tokens of people, and the manager token at its HTTP API.

import assert from "node:assert/strict";
import { api, bubble, field, logIn, post, press, say, sees, texts } from "./chat-people.mjs";
import { accessible, browse, given } from "./harness.mjs";

for (const uid of ["alice", "bob"]) await api("/user/token", { uid, token: `secret of ${uid}`, device_flag: 1 });
await post("bob", "alice", { type: 1, content: "from before" });

await browse(async (open) => {
  const alice = await open(given.pages[0], { ignoreHTTPSErrors: true });
  const called = new Set();
  const note = (call) => called.add(call.url().split(":", 2).join(":"));
  alice.on("request", note).on("websocket", note);
  await field(alice, "Your token").fill("a guess");
  await press(alice, "Start chatting");
  await sees(alice, "does not take this token for alice");
  await accessible(alice);

  await field(alice, "Your token").fill("secret of alice");
  await logIn(alice);
  await sees(alice, "need the right manager token");

  const [bob] = await Promise.all([alice.context().waitForEvent("page"), press(alice, "Open bob's window")]);
  await field(bob, "Your token").fill("secret of bob");
  await bob.getByLabel("Manager token").fill(given.managerToken);
  await logIn(bob);
  await bubble(bob, "from before").waitFor();
  await say(bob, "live");
  await sees(bubble(bob, "live"), "✓✓ Read");
  assert.deepEqual(await texts(alice), ["live"], "no history without the manager token");

  assert.deepEqual([...called].sort(), ["https://localhost", "wss://localhost"], "no token travels in clear");
  const kept = await bob.evaluate(() => [location.search, document.cookie, localStorage.length, sessionStorage.length]);
  assert.deepEqual(kept, ["?uid=bob&to=alice", "", 0, 0], "no token is kept");
});
