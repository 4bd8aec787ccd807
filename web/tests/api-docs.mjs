// Tests the API viewer at /docs: it loads without other hosts, and can send a request with the manager token.

import assert from "node:assert/strict";
import { testParams, withBrowser } from "./harness.mjs";

await withBrowser(async (open) => {
  const page = await open("about:blank");
  const hosts = new Set();
  page.on("request", (request) => hosts.add(new URL(request.url()).host));
  await page.goto(`http://${testParams.api}/docs`);

  await page.getByRole("button", { name: "Authorize" }).click();
  const dialog = page.locator(".modal-ux");
  await dialog.getByRole("textbox").first().fill(testParams.managerToken);
  await dialog.getByRole("button", { name: "Apply credentials" }).first().click();
  await dialog.getByRole("button", { name: "Close" }).first().click();

  const operation = page.locator(".opblock-post", { has: page.locator('[data-path="/message/send"]') });
  await operation.locator(".opblock-summary-control").click();
  await operation.getByRole("button", { name: "Try it out" }).click();
  const message = { from_uid: "alice", channel_id: "bob", channel_type: 1, payload: btoa("hello") };
  await operation.locator("textarea").fill(JSON.stringify(message));
  await operation.getByRole("button", { name: "Execute" }).click();
  const response = await operation.locator(".live-responses-table .response").innerText();
  assert.match(response, /^200\s.*"message_id"/s);

  hosts.delete(""); // A data URL has no host.
  assert.deepEqual([...hosts], [testParams.api]);
});
