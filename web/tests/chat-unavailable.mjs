// Tests the chat page against a server without the client API.

import { bubble, logIn, openWindowAs, sendMessage, waitForText } from "./chat-helpers.mjs";
import { assertAccessible, testParams, withBrowser } from "./harness.mjs";

async function withoutClientApi(alice) {
  await waitForText(alice, "The client API is off");
  await assertAccessible(alice);
  await sendMessage(await openWindowAs(alice, "bob"), "Live only");
  await bubble(alice, "Live only").waitFor();
}

await withBrowser(async (open) => {
  await withoutClientApi(await logIn(await open(testParams.pages[0])));
});
