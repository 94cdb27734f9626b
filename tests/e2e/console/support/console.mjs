// Runs journeys through the console in Chromium.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { after, before, test } from "node:test";
import { fileURLToPath } from "node:url";
import { DEADLINE, Fleet } from "./fleet.mjs";
import { require } from "./packages.mjs";

export { until } from "./fleet.mjs";

const { SCREENSHOTS, FROM_TREE, CHROMIUM = "chromium" } = process.env;
const AXE_SOURCE = readFileSync(require.resolve("axe-core/axe.min.js"), "utf8");
const DESKTOP = { width: 1360, height: 860 };
const PHONE = { width: 375, height: 740 };
// The browser inherits this zone. It differs from UTC and has no ambiguous times because its clocks never change.
process.env.TZ = "Asia/Kolkata";

/** Tests use this text in names, and expect to see it unchanged. */
export const MARKUP = `<img src=x onerror="alert(1)">`;
export const fleet = new Fleet();
/** `make release-check` sets this variable. */
export const ALL_VARIANTS = process.env.ALL_VARIANTS === "1";
let browser;
let isFirstPage = true;

/** Starts the browser for the tests of a file. `prepare` runs once before them. */
export function setUp({ prepare } = {}) {
  before(async () => {
    await prepare?.();
    const executablePath = execFileSync("which", [CHROMIUM], { encoding: "utf8" }).trim();
    // `console.test` is an origin without TLS that the browser does not treat as localhost.
    const hosts = "MAP console.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost";
    const args = ["--disable-gpu", "--disable-quic", "--no-proxy-server", `--host-resolver-rules=${hosts}`];
    browser = await require("playwright-core").chromium.launch({ executablePath, args });
  });
  after(() => browser?.close());
}

/**
 * Runs a test with a new browser profile. Uncaught errors and violations of the content security policy are collected
 * in `page.problems`, and fail the test.
 */
export function journey(name, run) {
  test(name, async () => {
    const context = await browser.newContext({ viewport: DESKTOP, baseURL: fleet.consoleUrl, reducedMotion: "reduce" });
    context.setDefaultTimeout(DEADLINE);
    if (FROM_TREE) await context.route(/\/assets\/(?!docs\/)/, serveFromTree);
    const page = Object.assign(await context.newPage(), { problems: [] });
    page.on("pageerror", (error) => page.problems.push(error.stack));
    page.on("console", (line) => /Content Security|Trusted/.test(line.text()) && page.problems.push(line.text()));
    try {
      await run(page);
      assert.deepEqual(page.problems, []);
    } catch (error) {
      if (!page.isClosed()) {
        console.log(page.problems, (await page.locator("body").innerText()).replace(/\s*\n\s*/g, " | ").slice(0, 2000));
        await screenshot(page, `failed-${name.replace(/\W+/g, "-")}`);
      }
      throw error;
    } finally {
      await context.close();
    }
  });
}

/** Like `journey`, for a further case of a page that has a journey already. It runs only with `ALL_VARIANTS`. */
journey.variant = (name, run) => ALL_VARIANTS && journey(name, run);

function serveFromTree(route) {
  const path = new URL(route.request().url()).pathname.replace("/assets", "../../../../router/console/web");
  return route.fulfill({ path: fileURLToPath(new URL(path, import.meta.url)) });
}

/** Opens an address such as `buckets/photos`, and signs in with an access key on the way. */
export async function signIn(page, { accessKeyId, secretAccessKey }, address = "buckets") {
  await page.goto(`/#/${address}`);
  await page.getByLabel("Access key ID").fill(accessKeyId);
  await page.getByLabel("Secret access key").fill(secretAccessKey);
  await page.keyboard.press("Enter");
  await page.locator(".sidebar").waitFor();
}

export async function signInAsOperator(page, address = "operator/fleet", token) {
  await page.goto(`/#/${address}`);
  await page.getByLabel("Operator token").fill(token ?? (await fleet.adminToken()));
  await page.keyboard.press("Enter");
  await page.locator(".sidebar").waitFor();
}

/** Waits until the text is visible in a page or locator. */
export function see(scope, text) {
  return scope.getByText(text).filter({ visible: true }).first().waitFor();
}

export function press(scope, name) {
  return scope.getByRole("button", { name, exact: true }).first().click();
}

export function follow(scope, name) {
  return scope.getByRole("link", { name, exact: true }).first().click();
}

/** Submits the open dialog and waits until it closes. */
export async function submit(page, name) {
  const dialog = page.getByRole("dialog").last();
  const element = await dialog.elementHandle();
  await press(dialog, name);
  await element.waitForElementState("hidden");
}

/**
 * Checks the page with axe and for horizontal overflow, on a phone in dark mode and on a desktop in light mode.
 * Without `ALL_VARIANTS`, axe checks the phone layout only for the first page of each test file.
 */
export async function checkPage(page, name) {
  await page.locator("[aria-busy=true]").first().waitFor({ state: "hidden" });
  if (!(await page.evaluate(() => "axe" in window))) await page.evaluate(AXE_SOURCE);
  // Otherwise the layout would decide which element is checked in its hover colours.
  await page.mouse.move(0, 0);
  const variants = [
    [`${name}-phone`, PHONE, "dark", ALL_VARIANTS || isFirstPage],
    [name, DESKTOP, "light", true],
  ];
  isFirstPage = false;
  for (const [variant, viewport, colorScheme, usesAxe] of variants) {
    await page.setViewportSize(viewport);
    await page.emulateMedia({ colorScheme });
    await screenshot(page, variant);
    assert.deepEqual(await page.evaluate(findViolations, usesAxe), [], variant);
  }
}

async function findViolations(usesAxe) {
  // Pages do not refresh while they are hidden, so axe sees elements that stay in place.
  Object.defineProperty(document, "hidden", { value: true, configurable: true });
  // Charts adapt to a new width in the next frame.
  await new Promise((resolve) => requestAnimationFrame(() => requestAnimationFrame(resolve)));
  const options = { iframes: false, preload: false, resultTypes: ["violations"] };
  const violations = usesAxe ? (await window.axe.run(options)).violations : [];
  delete document.hidden;
  const serious = violations.filter(({ impact }) => ["serious", "critical"].includes(impact));
  const found = serious.map(({ id, nodes: [node] }) => `${id}: ${node.html} ${node.failureSummary}`);
  if (document.documentElement.scrollWidth > innerWidth) found.push("the page is wider than the screen");
  return found;
}

async function screenshot(page, name) {
  if (SCREENSHOTS) await page.screenshot({ path: `${SCREENSHOTS}/${name}.png`, fullPage: true });
}
