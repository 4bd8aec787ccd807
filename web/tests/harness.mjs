// Shared code of the browser tests. tests/support/browser.rs runs each script against servers that the Rust test has
// started. Environment variables:
//
// - TEST_PARAMS: the test's parameters, as JSON.
// - UPDATE=1: regenerates the screenshots in docs/pictures.
// - USE_DIST=chat: loads that page from its dist/ instead of from the server, so the server need not be rebuilt.

import assert from "node:assert/strict";
import { existsSync, readFileSync } from "node:fs";
import { delimiter, join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { gunzipSync } from "node:zlib";
import axe from "axe-core";
import { chromium } from "playwright-core";

/** Timeout of every wait. Only a failing test reaches it. */
const TIMEOUT_MS = 90_000;

/** The parameters passed by the Rust test. */
export const testParams = JSON.parse(process.env.TEST_PARAMS ?? "{}");

const resolvePath = (path) => fileURLToPath(new URL(path, import.meta.url));

function findChromium() {
  const candidates = process.env.PATH.split(delimiter).map((folder) => join(folder, "chromium"));
  return (
    candidates.find(existsSync) ?? assert.fail("chromium is not on the PATH: `scripts/setup.sh smoke` installs it")
  );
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
 * Launches a browser and runs `test(open)`. `open(url, options)` returns a page in a new, isolated context; `options`
 * are Playwright context options. An uncaught error or CSP violation on any page fails the test. The function
 * `initScript` runs in each page before its own scripts.
 */
export async function withBrowser(test, initScript) {
  // Chromium does not treat a page from an intercepted request as local, and would block its requests to localhost.
  const args = process.env.USE_DIST ? ["--disable-features=LocalNetworkAccessChecks"] : [];
  // Unlike localhost, a name under .test is not a secure context, so the browser treats it like a remote host.
  args.push("--disable-gpu", "--host-resolver-rules=MAP *.test 127.0.0.1");
  const browser = await chromium.launch({ executablePath: findChromium(), args });
  const errors = [];
  async function open(url, options = {}) {
    const defaults = { viewport: { width: 1200, height: 760 }, locale: "en-GB", reducedMotion: "reduce" };
    const context = await browser.newContext({ ...defaults, ...options });
    context.setDefaultTimeout(TIMEOUT_MS);
    context.on("weberror", (event) => errors.push(String(event.error().stack || event.error())));
    context.on("console", (line) => line.text().includes("Content Security Policy") && errors.push(line.text()));
    if (initScript) await context.addInitScript(initScript);
    if (process.env.USE_DIST) await serveFromDist(context, process.env.USE_DIST);
    const page = await context.newPage();
    await page.goto(url);
    return page;
  }
  try {
    await test(open);
    assert.deepEqual(errors, [], "uncaught errors or CSP violations");
  } catch (failure) {
    // The errors come first, because a log viewer may truncate the long page contents.
    [failure, ...errors].forEach((error) => console.error(error));
    for (const page of browser.contexts().flatMap((context) => context.pages())) {
      console.error(`--- ${page.url()} shows:\n${await page.locator("body").ariaSnapshot().catch(String)}`);
    }
    throw failure;
  } finally {
    await browser.close();
  }
}

/** Repeats `check` until it no longer throws. */
export async function eventually(check) {
  for (const deadline = Date.now() + TIMEOUT_MS; ; await sleep(100)) {
    try {
      return await check();
    } catch (failure) {
      if (Date.now() > deadline) throw failure;
    }
  }
}

/** Fails if axe finds an accessibility violation on the page. */
export async function assertAccessible(page) {
  if (!(await page.evaluate(() => "axe" in window))) await page.evaluate(axe.source);
  // Preloading fetches the style sheets again, which the page's CSP may forbid.
  const { violations } = await page.evaluate(() => window.axe.run({ preload: false, resultTypes: ["violations"] }));
  const found = violations.flatMap(({ id, nodes }) => nodes.map((n) => `${id} at ${n.target}: ${n.failureSummary}`));
  assert.deepEqual(found, [], `accessibility violations on ${page.url()}:\n${found.join("\n")}`);
}

/** Saves a screenshot as docs/pictures/NAME.png if UPDATE=1. */
export async function screenshot(page, name, options = {}) {
  if (!process.env.UPDATE) return;
  // By default Playwright hides the caret with an inline style, which violates the CSP.
  await page.screenshot({ path: resolvePath(`../../docs/pictures/${name}.png`), caret: "initial", ...options });
}
