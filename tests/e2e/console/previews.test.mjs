// Previews display each type of file, and never run a script that a file contains.

import assert from "node:assert/strict";
import { ALL_VARIANTS, checkPage, fleet, journey, see, setUp, signIn, until } from "./support/console.mjs";
import { mediaFiles, showsMedia } from "./support/media.mjs";
import { objectPage, open } from "./support/objects.mjs";

const SCRIPT = `<script>console.log("script ran in " + origin); localStorage.setItem("ran", "yes")</script>`;
// The comment makes the files pass for PDF documents, so that they reach the frame.
const SCRIPTED = {
  html: `<!-- %PDF-1.4 --><!doctype html><html><body>${SCRIPT}</body></html>`,
  svg: `<!-- %PDF-1.4 --><svg xmlns="http://www.w3.org/2000/svg" width="40" height="40">${SCRIPT}</svg>`,
};
const TYPES = {
  html: "text/html",
  svg: "image/svg+xml",
  pdf: "application/pdf",
  png: "image/png",
  mp4: "video/mp4",
  txt: "text/plain",
};

setUp();

journey("pictures, PDF, video and audio are displayed", async (page) => {
  const root = await fleet.account();
  const scratch = await page.context().newPage();
  const files = await mediaFiles(scratch);
  await root.bucket("media", files);
  await root.s3.putObject({ Bucket: "media", Key: "unnamed", Body: files["picture.png"], ContentType: "image/png" });
  await page.bringToFront();
  await signIn(page, root, objectPage("media", "silence.wav"));
  await page.waitForFunction(() => document.querySelector("audio")?.duration === 1);
  for (const key of ["picture.png", "unnamed", "drawing.svg", "clip.webm", "report.pdf"]) {
    await open(page, objectPage("media", key));
    await until(`${key} on the screen`, () => showsMedia(page.locator(".stage > *, iframe"), scratch));
    if (/png|pdf/.test(key)) await checkPage(page, `object-${key.slice(-3)}`);
  }
});

journey.variant("long text is cut and a missing preview is explained", async (page) => {
  const root = await fleet.account();
  const Bucket = "documents";
  const cases = [
    ["empty.txt", Buffer.alloc(0), "This file is empty"],
    ["data.bin", Buffer.alloc(10), "cannot display this type"],
    ["broken.png", "text", "cannot decode"],
    ["broken.mp4", "text", "cannot decode"],
    ["broken.pdf", "text", "not a PDF"],
    ["long.log", "€€€\n".repeat(30_000), "Showing the first 128 KiB of 293 KiB"],
  ];
  await root.bucket(Bucket, Object.fromEntries(cases));
  const rule = {
    ApplyServerSideEncryptionByDefault: { SSEAlgorithm: "AES256" },
    BlockedEncryptionTypes: { EncryptionType: ["NONE"] },
  };
  await root.s3.putBucketEncryption({ Bucket, ServerSideEncryptionConfiguration: { Rules: [rule] } });
  const customerKey = { SSECustomerAlgorithm: "AES256", SSECustomerKey: Buffer.alloc(32, 7) };
  await root.s3.putObject({ Bucket, Key: "private.txt", Body: "text", ...customerKey });

  await signIn(page, root, objectPage(Bucket, "private.txt"));
  await see(page, "customer-provided key (SSE-C)");
  for (const [key, , message] of cases) {
    await open(page, objectPage(Bucket, key));
    await see(page, message);
  }
  assert.equal(await page.locator("pre.preview").textContent(), "€€€\n".repeat(13_107));
});

journey("HTML and SVG run no script under any name or content type", async (page) => {
  const root = await fleet.account();
  const Bucket = "scripts";
  await root.bucket(Bucket);
  const files = Object.entries(SCRIPTED).flatMap(([content, Body]) =>
    Object.entries(TYPES).flatMap(([declared, ContentType]) =>
      Object.keys(TYPES)
        // The name selects the viewer only if the declared type has none, as with HTML.
        .filter((extension) => ALL_VARIANTS || declared === "html" || extension === content)
        .map((extension) => ({ Key: `${content}-as-${declared}.${extension}`, Body, ContentType })),
    ),
  );
  for (const file of files) await root.s3.putObject({ Bucket, ...file });
  const runs = [];
  page.context().on("console", (line) => line.text().startsWith("script ran") && runs.push(line.text()));
  const storedMark = () => page.evaluate(() => localStorage.getItem("ran"));

  await signIn(page, root);
  await page.evaluate(() => document.addEventListener("load", ({ target }) => target.classList.add("loaded"), true));
  const viewers = new Set();
  for (const { Key, Body } of files) {
    await open(page, objectPage(Bucket, Key));
    const settled = page.getByRole("region", { name: "Preview" }).locator("pre, .loaded, .empty");
    const [tag, src, text] = await settled.evaluate((viewer) => [viewer.localName, viewer.src, viewer.textContent]);
    viewers.add(tag);
    if (tag === "pre") assert.equal(text, Body, Key);
    if (src) assert.ok(src.startsWith(`${fleet.s3Url}/`), Key);
    assert.deepEqual(runs, [], Key);
  }
  assert.deepEqual([...viewers].sort(), ["div", "iframe", "img", "pre"]);
  assert.equal(await storedMark(), null);

  // Positive control: both detectors report the same files when a mock serves them from the console's origin.
  for (const [content, body] of Object.entries(SCRIPTED)) {
    await page.route(`**/control.${content}`, (route) => route.fulfill({ body, contentType: TYPES[content] }));
    await page.goto(`/control.${content}`);
    assert.equal(await until("the control's script", () => runs.pop()), `script ran in ${fleet.consoleUrl}`);
    assert.equal(await storedMark(), "yes");
    await page.evaluate(() => localStorage.clear());
  }
});
