// Tests how the Cluster page shows and drives moves, on the first node of a cluster with four nodes in two zones.

import { rmSync, writeFileSync } from "node:fs";
import { api, card, row, url, waitForText, waitUntilLoaded } from "./console-fixture.mjs";
import { assertAccessible, testParams, withBrowser } from "./harness.mjs";

await withBrowser(async (open) => {
  const page = await open(`${url}#/cluster`);
  const [nodes, changes, slot] = ["Nodes", "Changes", "Slot 8"].map((name) => card(page, name));
  const click = (within, name) => within.getByRole("button", { name, exact: true }).click();
  await waitForText(page, "Replication factor: 3. Nodes that may fail now: 1.");
  await waitForText(page, "Warning: the nodes are in only 2 zones");
  await row(nodes, /^4 ready west .* 48 \/ 48\b/).waitFor();
  await waitForText(changes, "No replica is moving.");
  await click(changes, "Pause moves");
  await waitForText(changes, "The planner is paused");

  // The move cannot finish while the disk of its destination hangs.
  await page.getByRole("radio", { name: /^8 / }).check();
  await slot.getByLabel("Source").selectOption("From node 3");
  writeFileSync(testParams.stallFile, "");
  await click(slot, "Move replica");
  await row(changes, /^8 1, 2, 3 → 1, 2, 4 .*Copied: .* node 4 /).waitFor();
  await waitUntilLoaded(page);
  await assertAccessible(page);
  rmSync(testParams.stallFile);
  await waitForText(slot, /^1, 2, 4$/);
  await row(nodes, /^4 ready west .* 49 \/ 49\b/).waitFor();

  await api("/cluster/remove", { node_ids: [4] });
  await row(nodes, /^4 not ready leaving /).waitFor();
  await row(changes, /^Node 4 is being removed\. the node still has \d+ replicas/).waitFor();
  await row(changes, /^Slots that must move: \d+\. the planner is paused/).waitFor();
  await waitForText(changes, /^Moves left: \d+\.$/);
  await page.goto(`${url}#/overview`);
  await waitForText(page.getByRole("status"), /node 4.*leaving/i);

  await api("/cluster/remove", { node_ids: [4], cancel: true });
  await page.goto(`${url}#/cluster`);
  await click(changes, "Resume moves");
  await changes.getByRole("button", { name: "Pause moves" }).waitFor();
  await waitForText(page, "Nodes ready: 4 of 4.");
});
