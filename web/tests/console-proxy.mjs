// Tests the console behind a proxy that balances over three nodes, with an account that may not read messages.

import assert from "node:assert/strict";
import { assertAccessible, screenshot, testParams, withBrowser } from "./harness.mjs";

const message = { header: { sync_once: 1 }, from_uid: "ann", channel_id: "bob", channel_type: 1, payload: "aGk=" };
await fetch(`http://${testParams.api}/message/send`, { method: "POST", body: JSON.stringify(message) });

await withBrowser(async (open) => {
  const page = await open(`http://console.test:${testParams.port}/web`);
  await page.getByLabel("Username").fill("olaf");
  await page.getByLabel("Password").fill("his");
  await page.getByRole("button", { name: "Sign in" }).click();
  await page.getByRole("link", { name: "Channels" }).click();
  await page.getByText("stores command messages").waitFor();
  assert.deepEqual(await page.locator("nav a").allInnerTexts(), ["Overview", "Cluster", "Channels"]);
  await screenshot(page, "console-permissions");

  await page.evaluate(() => location.assign("#/messages"));
  await page.getByText("This page requires the permission messages:r").waitFor();
  await assertAccessible(page);
  await page.getByRole("button", { name: "Sign out (olaf)" }).click();
  await page.getByLabel("Username").waitFor();
});
