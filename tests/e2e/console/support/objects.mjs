// Shared by the tests of the object and history pages.

import { fleet, until } from "./console.mjs";

export function objectPage(bucket, key) {
  return `buckets/${bucket}/object?key=${encodeURIComponent(key)}`;
}

/** Opens an address and waits until the previous page is gone. */
export async function open(page, address) {
  const previous = await page.locator("main").elementHandle();
  await page.goto(`/#/${address}`);
  await page.waitForFunction((main) => !main.isConnected, previous);
}

export function rowWith(scope, hasText) {
  return scope.getByRole("row").filter({ hasText });
}

export async function readText(identity, bucket, key) {
  return String(await identity.read(bucket, key));
}

export async function accountWithUndoLog() {
  const root = await fleet.account();
  await until("the undo log", async () => (await fleet.json("account", "undo-log", root.id)).days > 0);
  return root;
}

/** Returns a whole second that is after all earlier writes and before all later ones. */
export async function markTime() {
  const mark = Math.ceil((Date.now() + 1) / 1000) * 1000;
  await until("the next second", () => Date.now() > mark);
  return mark;
}
