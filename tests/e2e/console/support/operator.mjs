// Fixtures and steps for the tests of the operator pages.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { createPrivateKey, createPublicKey, sign } from "node:crypto";
import { mkdir, readFile, writeFile } from "node:fs/promises";
import { fleet } from "./console.mjs";

const ED25519_PKCS8_PREFIX = "302e020100300506032b657004220420";

export function rowsOf(page, table, hasText) {
  return page.getByRole("table", { name: table, exact: true }).locator("tbody tr", { hasText });
}

/** Checks that a phone shows a whole column without scrolling. */
export async function checkVisibleOnPhone(page, column) {
  const original = page.viewportSize();
  await page.setViewportSize({ width: 390, height: 740 });
  const { x, width } = await page.getByRole("columnheader", { name: column, exact: true }).first().boundingBox();
  assert.ok(x >= 0 && x + width <= 390, `the column "${column}" ends at ${x + width} pixels`);
  await page.setViewportSize(original);
}

export async function fillIn(page, values) {
  for (const [label, value] of Object.entries(values)) {
    await page.getByRole("textbox", { name: label, exact: true }).fill(value);
  }
}

/** Returns the arguments that `bulkhead` would receive if the dialog's command were pasted into a shell. */
export async function shownCommand(page) {
  const command = await page.getByLabel("Equivalent command").innerText();
  const script = `bulkhead() { printf '%s\\n' "$@"; }; ${command}`;
  return execFileSync("sh", ["-c", script], { cwd: fleet.dir, encoding: "utf8" }).trimEnd().split("\n");
}

/** Gives a cell the results of the manual's example, because a real load test depends on the machine's speed. */
export async function certify(cell) {
  const example = new URL("../../../../docs/concepts/certification/quick.json", import.meta.url);
  const { statement } = JSON.parse(await readFile(example));
  const { blueprint_hash } = await fleet.json("cell", "show", cell);
  const validity = { issued: Date.now(), expires: Date.now() + 30 * 86_400_000 };
  Object.assign(statement, { cell, blueprint_hash, build: await runningBuild() }, validity);
  const seed = (await readFile(`${fleet.data}/certify.key`, "utf8")).trim();
  const key = createPrivateKey({ key: Buffer.from(ED25519_PKCS8_PREFIX + seed, "hex"), format: "der", type: "pkcs8" });
  const signature = {
    ed25519: sign(null, Buffer.from(JSON.stringify(statement)), key).toString("hex"),
    key: Buffer.from(createPublicKey(key).export({ format: "jwk" }).x, "base64url").toString("hex"),
  };
  const certificate = { statement, signature };
  await writeFile(`${fleet.dir}/certificate.json`, JSON.stringify(certificate));
  await fleet.run("cell", "certify", cell, "--certificate", "certificate.json");
  return certificate;
}

/** Writes the files that a load test leaves behind. Each phase completes 100 more requests per second than the last. */
export async function writeTrace(certificate) {
  const phases = certificate.statement.phases.map(({ phase, began_ms: at_ms }, i) => {
    const sample = { done_per_second: 100 * (i + 1), shed_per_second: 0, failed_per_second: 0, p50_ms: 2, p99_ms: 9 };
    const steps = phase === "ramp" ? [{ ...sample, offered_per_second: 200 }] : [];
    const events = phase === "failover" ? [{ at_ms, what: "the leader was killed" }] : [];
    return { phase, ticks: [{ ...sample, at_ms }], steps, events, notes: [] };
  });
  const dir = `${fleet.data}/cells/${certificate.statement.cell}/certification/1`;
  await mkdir(dir, { recursive: true });
  await writeFile(`${dir}/certificate.json`, JSON.stringify(certificate));
  await writeFile(`${dir}/trace.json`, JSON.stringify({ certificate, phases }));
}

async function runningBuild() {
  return Object.keys((await fleet.json("rollout", "status")).builds)[0];
}

/** Copies the program with another build ID, and returns the copy's path. */
export async function secondBuild() {
  const program = await readFile(`${fleet.programs}/bulkhead`);
  program[program.indexOf((await runningBuild()).split("+")[1], 0, "hex")] ^= 0xff;
  await writeFile(`${fleet.dir}/bulkhead`, program, { mode: 0o755 });
  return `${fleet.dir}/bulkhead`;
}
