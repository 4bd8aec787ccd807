// Tests the console on one node with a read-only account: first with the keyboard only, then in Chinese with the dark
// theme on a phone-sized screen.

import assert from "node:assert/strict";
import { TEAM, api, createFixture, url, waitForText, waitUntilLoaded } from "./console-fixture.mjs";
import { assertAccessible, screenshot, withBrowser } from "./harness.mjs";

async function tabTo(page, target) {
  for (let presses = 0; !(await target.evaluate((element) => element === document.activeElement)); presses++) {
    assert.ok(presses < 60, `${target} is not reachable with Tab`);
    await page.keyboard.press("Tab");
  }
}

async function navigateByKeyboard(page, lunch) {
  const type = (target, keys) => tabTo(page, target).then(() => page.keyboard.type(keys));
  await type(page.getByLabel("Username"), "rita");
  await type(page.getByLabel("Password"), "her pass\n");
  await waitForText(page, "Invalid username or password.");
  await assertAccessible(page);
  await page.keyboard.type("word\n");
  await waitForText(page, "Sign out (rita)");
  await page.keyboard.type("/lunch-1\n");
  await type(page.getByRole("link", { name: lunch }), "\n");
  await type(page.getByLabel("Recipient UID"), "bob\n");
  await waitForText(page, "Delivered to bob");
  await type(page.getByRole("link", { name: "Cluster" }), "\n");
  await tabTo(page, page.getByRole("radio").first());
  await page.keyboard.press("ArrowRight");
  await waitForText(page, /^Slot 1$/);
  await type(page.getByRole("button", { name: "Dark" }), "\n");
  await type(page.getByRole("button", { name: "中文" }), "\n");
  await waitForText(page, "退出（rita）");
}

await withBrowser(async (open) => {
  const { lunch } = await createFixture();
  await api("/message/report", { ...TEAM, login_uid: "bob", message_idstr: lunch, reason: "Too early" });
  const page = await open(url);
  await navigateByKeyboard(page, lunch);
  assert.deepEqual(await page.locator("html").evaluate((html) => [html.lang, getComputedStyle(html).colorScheme]), [
    "zh-CN",
    "dark",
  ]);

  await page.setViewportSize({ width: 375, height: 800 });
  for (const [route, expected, name] of [
    ["overview?seconds=120", "发送者不是成员", "console-phone"],
    ["search", "排查消息投递问题"],
    [`message?id=${lunch}&uid=carol`, "不在线，因此没有推送", "console-phone-delivery"],
    ["cluster", "就绪节点：1 / 1。"],
    ["channels", "已封禁"],
    ["channel?channel_id=team&channel_type=2", "noodle place"],
    ["users", "App (主设备)"],
    ["user?uid=bob", "已设置（已隐藏）"],
    ["messages?uid=bob&channel_id=bob@alice&channel_type=1", "不客气"],
    ["reports", "对 alice 的消息的举报"],
    ["hooks", "msg.offline"],
    ["plugins", "运行中"],
  ]) {
    await page.goto(`${url}#/${route}`);
    await waitForText(page, expected);
    await waitUntilLoaded(page);
    await assertAccessible(page);
    assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${route} is too wide`);
    assert.equal(await page.locator(".action").count(), 0, `${route} shows a write action to a read-only user`);
    if (name) await screenshot(page, name);
  }

  await page.goto(`${url}#/overview`);
  await page.locator(".tiles").waitFor();
  await page.context().setOffline(true);
  await waitForText(page, "服务器没有响应。");
  await page.locator(".tiles").waitFor({ state: "detached" });
  await page.context().setOffline(false);
  const session = await page.evaluate(() => sessionStorage.getItem("session"));
  await page.getByRole("button", { name: "退出（rita）" }).click();
  await page.getByLabel("密码").waitFor();
  assert.equal((await fetch(`${url}varz`, { headers: { Authorization: session } })).status, 401);
});
