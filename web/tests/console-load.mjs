// Measures the cost of the Overview page with many channels. Checks requests and download size; only prints timings.

import assert from "node:assert/strict";
import { api, payload, url, waitUntil } from "./console-fixture.mjs";
import { testParams, withBrowser } from "./harness.mjs";

const BYTES_MAX = 80_000;
const last = testParams.channels - 1;

let nextIndex = 0;
async function createChannels() {
  for (let n; (n = nextIndex++) <= last;) {
    const group = { channel_id: `g${n}`, channel_type: 2 };
    await api("/channel", { ...group, subscribers: [`u${n}`] });
    await api("/message/send", { ...group, client_msg_no: `no-${n}`, payload: payload("hello") });
  }
}
await Promise.all(Array.from({ length: 64 }, createChannels));
await waitUntil("the last channel", async () => (await api(`/channels?prefix=g${last}`)).items[0]?.last_seq === 1);

await withBrowser(async (open) => {
  for (let round = 0; round < 3; round++) {
    const page = await open(url);
    const renderedAt = await page.waitForFunction(
      () => document.querySelectorAll("canvas").length === 6 && performance.now(),
    );
    const loaded = await page.evaluate(() =>
      performance
        .getEntries()
        .filter((entry) => entry.initiatorType)
        .map((entry) => entry.toJSON()),
    );
    const isApiCall = (entry) => entry.initiatorType === "fetch";
    for (const { name } of loaded.filter(isApiCall))
      assert.match(new URL(name).pathname, /^\/(manager\/session|cluster\/status|stats|stats\/history)$/);
    const bytes = loaded.filter((entry) => !isApiCall(entry)).reduce((sum, entry) => sum + entry.encodedBodySize, 0);
    assert.ok(bytes > 0 && bytes < BYTES_MAX, `${bytes} bytes`);
    const renderMs = Math.round(await renderedAt.jsonValue());
    console.log(
      `${testParams.channels} channels, empty cache: rendered in ${renderMs} ms; ${bytes} bytes of static files`,
    );
    await page.close();
  }
});

for (const path of ["/channels?limit=25", "/users?limit=25", `/message/locate?id=no-${last}`]) {
  const startedAt = performance.now();
  const { items } = await api(path);
  console.log(`${path}: ${items.length} found in ${Math.round(performance.now() - startedAt)} ms`);
}
