// The console of one node with an account that only reads: by keyboard alone, and then in Chinese, dark, on a phone.

import assert from "node:assert/strict";
import { sees, settled, url, world } from "./console-world.mjs";
import { accessible, browse, picture } from "./harness.mjs";

async function tabTo(page, target) {
  for (let presses = 0; !(await target.evaluate((element) => element === document.activeElement)); presses++) {
    assert.ok(presses < 60, `Tab does not lead to ${target}`);
    await page.keyboard.press("Tab");
  }
}

async function byKeyboard(page, lunch) {
  const type = (target, keys) => tabTo(page, target).then(() => page.keyboard.type(keys));
  await type(page.getByLabel("Name"), "rita");
  await type(page.getByLabel("Password"), "her pass\n");
  await sees(page, "The name or the password is wrong.");
  await accessible(page);
  await page.keyboard.type("word\n");
  await sees(page, "Sign out rita");
  await page.keyboard.type("/lunch-1\n");
  await type(page.getByRole("link", { name: lunch }), "\n");
  await type(page.getByLabel("uid of the recipient"), "bob\n");
  await sees(page, "bob got it");
  await type(page.getByRole("link", { name: "Cluster" }), "\n");
  await tabTo(page, page.getByRole("radio").first());
  await page.keyboard.press("ArrowRight");
  await sees(page, /^Slot 1$/);
  await type(page.getByRole("button", { name: "Dark" }), "\n");
  await type(page.getByRole("button", { name: "中文" }), "\n");
  await sees(page, "退出 rita");
}

await browse(async (open) => {
  const { lunch } = await world();
  const page = await open(url);
  await byKeyboard(page, lunch);
  assert.deepEqual(await page.locator("html").evaluate((html) => [html.lang, getComputedStyle(html).colorScheme]), [
    "zh-CN",
    "dark",
  ]);

  await page.setViewportSize({ width: 375, height: 800 });
  for (const [place, shown, name] of [
    ["start?seconds=120", "发送者不是成员", "console-phone"],
    ["search", "这个人为什么没收到这条消息？"],
    [`message?id=${lunch}&uid=carol`, "不在线，因此没有推送", "console-phone-delivery"],
    ["cluster", "就绪节点：1 / 1。"],
    ["channels", "已封禁"],
    ["channel?channel_id=team&channel_type=2", "noodle place"],
    ["people", "App (主设备)"],
    ["person?uid=bob", "已设置，不予显示"],
    ["messages?uid=bob&channel_id=bob@alice&channel_type=1", "不客气"],
    ["hooks", "msg.offline"],
    ["plugins", "运行中"],
  ]) {
    await page.goto(`${url}#/${place}`);
    await sees(page, shown);
    await settled(page);
    await accessible(page);
    assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${place} is too wide`);
    assert.equal(await page.locator(".action").count(), 0, `${place} offers a change to a reader`);
    if (name) await picture(page, name);
  }

  await page.goto(`${url}#/start`);
  await page.locator(".tiles").waitFor();
  await page.context().setOffline(true);
  await sees(page, "服务器没有响应。");
  await page.locator(".tiles").waitFor({ state: "detached" });
  await page.context().setOffline(false);
  const session = await page.evaluate(() => sessionStorage.getItem("session"));
  await page.getByRole("button", { name: "退出 rita" }).click();
  await page.getByLabel("密码").waitFor();
  assert.equal((await fetch(`${url}varz`, { headers: { Authorization: session } })).status, 401);
});
