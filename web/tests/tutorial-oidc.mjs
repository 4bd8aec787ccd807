// Follows the last step of docs/guide/tutorial.md: the chat page behind the OpenID Connect provider oidc-provider.

import assert from "node:assert/strict";
import {
  bubble,
  choose,
  clickButton,
  createGroup,
  openConversation,
  sendMessage,
  waitForText,
} from "./chat-helpers.mjs";
import { testParams, withBrowser } from "./harness.mjs";

async function signIn(page, login) {
  // The provider's development pages load a font.
  await page.route("https://fonts.googleapis.com/**", (route) => route.abort());
  await clickButton(page, "Sign in");
  await page.locator("[name=login]").fill(login);
  await page.locator("[name=password]").fill("any");
  await clickButton(page, "Sign-in");
  await clickButton(page, "Continue");
  await page.getByRole("heading", { name: `${login} Example` }).waitFor();
  return page;
}

/** The provider accepts each refresh token once, so the second round needs the one that the first has stored. */
async function expiredTokenIsRefreshed(page) {
  for (const text of ["Renewed", "Once more"]) {
    await page.evaluate(() => {
      sessionStorage.session = JSON.stringify({
        ...JSON.parse(sessionStorage.session),
        token: `.${btoa('{"exp":1}')}.`,
      });
    });
    const [response] = await Promise.all([page.waitForResponse("**/token"), page.reload()]);
    assert.equal(response.status(), 200);
    await sendMessage(page, text);
  }
}

await withBrowser(async (open) => {
  const alice = await signIn(await open(testParams.page), "alice");
  const bob = await signIn(await open(`${testParams.page}?to=alice`), "bob");
  assert.equal(new URL(bob.url()).search, "?uid=bob&to=alice", "the link must survive the login, without the code");
  await createGroup(alice, "Team", "bob");
  await sendMessage(alice, "Hello");
  await openConversation(bob, "Team");
  await waitForText(bubble(bob, "Hello"), "alice Example");
  await expiredTokenIsRefreshed(bob);

  const tab = await alice.context().newPage();
  await tab.goto(testParams.page, { waitUntil: "commit" });
  await waitForText(tab, "Once more");

  await choose(bob, "Account", "Log out");
  await clickButton(bob, "Yes, sign me out");
  await clickButton(bob, "Sign in");
  await bob.locator("[name=login]").waitFor();
  await bob.goto(`${testParams.page}?code=forged&state=forged&iss=${new URL(bob.url()).origin}`);
  await waitForText(bob.getByRole("alert"), '"state"');
});
