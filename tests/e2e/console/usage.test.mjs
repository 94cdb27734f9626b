// The usage page.

import assert from "node:assert/strict";
import { checkPage, fleet, follow, journey, MARKUP, see, setUp, signIn, until } from "./support/console.mjs";

const KIB = 1024;

setUp();

journey.variant("usage needs a permission and the denial says which", async (page) => {
  const root = await fleet.account();
  await signIn(page, await root.user("analyst"), "usage");
  await see(page, "s3:GetAccountUsage: no statement allows it; add one to a policy of user analyst");

  for (const [Action, expected] of [
    ["s3:GetAccountUsage", "s3:ListAllMyBuckets: no statement allows it"],
    [["s3:GetAccountUsage", "s3:ListAllMyBuckets"], "No storage used in the last 24 hours"],
  ]) {
    const PolicyDocument = JSON.stringify({ Statement: { Effect: "Allow", Action, Resource: "*" } });
    await root.iam.putUserPolicy({ UserName: "analyst", PolicyName: "usage", PolicyDocument });
    await root.catchUp();
    await page.reload();
    await see(page, expected);
    await see(page, "Rate limits");
  }
});

journey("usage is shown against quotas and by bucket", async (page) => {
  const root = await fleet.account(MARKUP);
  await fleet.run("account", "quota", root.id, "--bytes", "1MiB", "--objects", "100", "--buckets", "12");
  await fleet.run("account", "limits", root.id, "--list-requests", "750");
  await until("the limits", async () => (await fleet.json("account", "show", root.id)).limits_in_force);
  await root.bucket("reports", { "2026.csv": Buffer.alloc(256 * KIB) });
  // With these buckets, the history of 90 days has two pages.
  for (let i = 0; i < 10; i++) await root.bucket(`logs-${i}`);
  await root.bucket("photos", { "a.jpg": Buffer.alloc(384 * KIB), "b.jpg": Buffer.alloc(128 * KIB) });
  await root.read("photos", "a.jpg");

  await signIn(page, root, "usage");
  await see(page.getByRole("group", { name: "Storage" }), "75% of 1 MiB");
  assert.equal(await page.getByRole("meter", { name: "Objects quota" }).getAttribute("aria-valuenow"), "3");
  for (const text of ["reached its quota for buckets.", "750 per second", MARKUP]) await see(page, text);

  await until("the nodes to report the traffic", async () => {
    await follow(page, "7 days");
    await see(page, "the last 7 days");
    await follow(page, "24 hours");
    await see(page, "the last 24 hours");
    const largest = await page.getByRole("table", { name: "Usage by bucket" }).getByRole("row").nth(1).innerText();
    return /^photos\s+512 KiB\s+2\s+\d+\s+512 KiB\s+384 KiB$/.test(largest);
  });
  await checkPage(page, "usage");

  await follow(page, "90 days");
  await see(page, "the last 90 days");
  await page.getByRole("img", { name: "Storage. Highest value: 768 KiB." }).waitFor();
  await follow(page, "photos");
  await page.waitForURL(/#\/buckets\/photos$/);
});
