// Promises that hold for all pages.

import assert from "node:assert/strict";
import { checkPage, fleet, journey, press, see, setUp, signIn, signInAsOperator } from "./support/console.mjs";

const BUCKET_TABS = ["", "/deleted", "/history", "/object?key=a", "/settings/lifecycle", "/settings/cors"];
const OPERATOR_PAGES = ["fleet", "fleet/c1", "accounts", "moves", "backups", "standbys", "rollout", "budgets", "audit"];
const PAGES = [
  ...["buckets", "queues", "usage", "users", "roles", "policies"],
  ...BUCKET_TABS.map((tab) => `buckets/states${tab}`),
  ...OPERATOR_PAGES.map((name) => `operator/${name}`),
];

setUp();

journey("the first page needs under 300 KiB and no other server", async (page) => {
  const root = await fleet.account();
  await root.bucket("first", { "notes.txt": "text" });
  await signIn(page, root, "buckets/first");
  await see(page, "notes.txt");
  const loaded = await page.evaluate(() =>
    performance
      .getEntries()
      .filter((entry) => "transferSize" in entry)
      .map((entry) => entry.toJSON()),
  );
  const size = loaded.reduce((total, entry) => total + entry.transferSize, 0);
  console.log(`The sign-in page and the file browser transfer ${Math.ceil(size / 1024)} KiB.`);
  assert.ok(size > 10 * 1024 && size < 300 * 1024, `${size} bytes`);
  assert.deepEqual([...new Set(loaded.map(({ name }) => new URL(name).origin))], [fleet.consoleUrl]);
});

journey.variant("lists show that they are loading and report errors", async (page) => {
  const root = await fleet.account();
  await root.bucket("states", { a: "text" });
  await signIn(page, root);
  await signInAsOperator(page);
  let release, released;
  await page.route(/\/api\/(s3|operator)/, (route) =>
    released ? released.then(() => route.abort()) : route.continue(),
  );
  for (const address of PAGES) {
    await page.goto("/#/nowhere");
    await see(page, "Page not found");
    released = new Promise((resolve) => (release = resolve));
    await page.goto(`/#/${address}`);
    await page.getByRole("status", { name: "Loading" }).first().waitFor();
    release();
    await see(page.getByRole("main"), "No response arrived");
    await page.getByRole("status", { name: "Loading" }).first().waitFor({ state: "hidden" });
    assert.equal(await page.locator(".empty:visible").count(), 0, `${address} shows an error as an empty list`);
  }
  await page.goto("/#/queues");
  await page.getByRole("heading", { name: "Queues" }).waitFor();
  await checkPage(page, "error");
  released = undefined;
  await press(page, "Try again");
  await see(page, "No queues yet");
});

journey.variant("a refresh waits for a click, but selected text does not stop it for good", async (page) => {
  await page.goto("/");
  await see(page, "Access key ID");
  await page.clock.setFixedTime(Date.now());
  await page.evaluate(async () => {
    const { poll } = await import("/assets/ui/states.js");
    const render = () => new Promise((resolve) => (window.pending = resolve));
    document.querySelector("h1").replaceChildren(poll(new AbortController().signal, render, 10));
  });
  const requested = () => page.waitForFunction(() => Boolean(window.pending));
  const heading = page.getByRole("heading", { level: 1 });
  async function respond(text) {
    await requested();
    await page.evaluate((result) => (window.pending = window.pending(result)), text);
    return heading.textContent();
  }
  assert.equal(await respond("first"), "first");
  await requested();
  await heading.hover({ position: { x: 10, y: 15 } });
  await page.mouse.down();
  assert.equal(await respond("during a click"), "first");
  await page.mouse.up();

  await requested();
  await heading.selectText();
  assert.equal(await respond("during a selection"), "first");
  await page.clock.setFixedTime(Date.now() + 60_000);
  assert.equal(await respond("a minute later"), "a minute later");
});

journey("tabs share a session and sign out together", async (page) => {
  await signIn(page, await fleet.account());
  const other = await page.context().newPage();
  await other.goto("/#/queues");
  await see(other, "No queues yet");
  const revocation = other.waitForResponse((response) => /RevokeSession/.test(response.request().postData()));
  await Promise.all([page.waitForEvent("load"), other.waitForEvent("load"), press(other, "Sign out")]);
  assert.equal((await revocation).status(), 200);
  for (const tab of [page, other]) {
    await tab.getByLabel("Access key ID").waitFor();
    assert.equal(await tab.evaluate(() => sessionStorage.length), 0);
  }
});

journey("the phone menu and the theme work with the keyboard and a wrong clock", async (page) => {
  await page.clock.setSystemTime(Date.now() + 86_400_000);
  await page.setViewportSize({ width: 375, height: 740 });
  await signIn(page, await fleet.account());
  const choose = async (name) => {
    for (let presses = 0; presses < 40; presses++) {
      await page.keyboard.press("Tab");
      const focused = await page.evaluate(() => document.activeElement.ariaLabel ?? document.activeElement.textContent);
      if (focused === name) return page.keyboard.press("Enter");
    }
    assert.fail(`the keyboard does not reach ${name}`);
  };
  const background = () => page.evaluate(() => getComputedStyle(document.body).backgroundColor);
  const light = await background();
  for (const name of ["Menu", "Switch between light and dark", "Queues"]) await choose(name);
  await see(page, "No queues yet");
  await page.reload();
  assert.notEqual(await background(), light);
});
