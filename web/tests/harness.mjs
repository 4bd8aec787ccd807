// What the tests in a browser share. tests/support/browser.rs starts each of them, beside servers that it has started.
//
//     GIVEN='{"url": ...}'   what the test is told
//     UPDATE=1               writes the pictures in docs/pictures anew
//     FRESH=chat             takes that page from its dist/ and not from the server, which saves compiling the server

import assert from "node:assert/strict";
import { existsSync, readFileSync } from "node:fs";
import { delimiter, join } from "node:path";
import { fileURLToPath } from "node:url";
import { gunzipSync } from "node:zlib";
import axe from "axe-core";
import { chromium } from "playwright-core";

/** How long anything is waited for. Only a test that fails waits so long. */
const TIMEOUT_MS = 90_000;

/** What the Rust side has said. */
export const testParams = JSON.parse(process.env.TEST_PARAMS ?? "{}");

const resolvePath = (path) => fileURLToPath(new URL(path, import.meta.url));

function findChromium() {
  const candidates = process.env.PATH.split(delimiter).map((folder) => join(folder, "chromium"));
  return candidates.find(existsSync) ?? assert.fail("chromium is not on the PATH: `scripts/setup.sh smoke` installs it");
}

function serveFromDist(page, name) {
  return page.route(
    ({ pathname }) => ["/", "/page.js", "/page.css"].includes(pathname),
    async (route) => {
      const file = new URL(route.request().url()).pathname.slice(1) || "index.html";
      const body = gunzipSync(readFileSync(resolvePath(`../${name}/dist/${file}.gz`)));
      await route.fulfill({ response: await route.fetch(), body });
    },
  );
}

/**
 * Runs `test(open)` with a browser. `open(url, options)` gives a window that shares nothing with the others; the options
 * are those of Playwright's contexts. An uncaught error in any window fails the test, and so does a breach of its policy.
 */
export async function withBrowser(test) {
  // To the browser, a page that did not come from the server is not of this machine.
  const args = process.env.USE_DIST ? ["--disable-features=LocalNetworkAccessChecks"] : [];
  const browser = await chromium.launch({ executablePath: findChromium(), args: ["--disable-gpu", ...args] });
  const errors = [];
  async function open(url, options = {}) {
    const defaults = { viewport: { width: 1200, height: 760 }, locale: "en-GB", reducedMotion: "reduce" };
    const context = await browser.newContext({ ...defaults, ...options });
    context.setDefaultTimeout(TIMEOUT_MS);
    context.on("weberror", (event) => errors.push(String(event.error().stack || event.error())));
    context.on("console", (line) => line.text().includes("Content Security Policy") && errors.push(line.text()));
    if (process.env.USE_DIST) await serveFromDist(context, process.env.USE_DIST);
    const page = await context.newPage();
    await page.goto(url);
    return page;
  }
  try {
    await test(open);
    assert.deepEqual(errors, [], "uncaught errors or CSP violations");
  } catch (failure) {
    errors.forEach((error) => console.error(error));
    for (const page of browser.contexts().flatMap((context) => context.pages())) {
      console.error(`--- ${page.url()} shows:\n${await page.locator("body").ariaSnapshot().catch(String)}`);
    }
    throw failure;
  } finally {
    await browser.close();
  }
}

/** Fails when axe has anything against the page as it is now. */
export async function assertAccessible(page) {
  if (!(await page.evaluate(() => "axe" in window))) await page.evaluate(axe.source);
  // To preload is to fetch the style sheets once more, which a page's policy need not allow.
  const { violations } = await page.evaluate(() => window.axe.run({ preload: false, resultTypes: ["violations"] }));
  const found = violations.flatMap(({ id, nodes }) => nodes.map((n) => `${id} at ${n.target}: ${n.failureSummary}`));
  assert.deepEqual(found, [], `accessibility violations on ${page.url()}:\n${found.join("\n")}`);
}

/** With UPDATE=1, keeps what the window shows as docs/pictures/NAME.png. */
export async function screenshot(page, name, options = {}) {
  if (!process.env.UPDATE) return;
  // Playwright would hide the caret with an inline style.
  await page.screenshot({ path: resolvePath(`../../docs/pictures/${name}.png`), caret: "initial", ...options });
}
