// Measures the time from navigation until the first rows of a large bucket are painted. `run` starts this file.
//
// The bucket has KEYS objects. One in ten is in a folder of its own below `folders/`, and the rest are in `flat/`.

import { fleet, journey, setUp, signIn } from "../../../tests/e2e/console/support/console.mjs";
import { fillBucket, HIGH_LIMITS } from "../../../tests/e2e/console/support/files.mjs";

const KEYS = Number(process.env.KEYS);
const FOLDERS = Math.floor(KEYS / 10);
const SAMPLES = 11;

setUp();

journey("time to the first rows", async (page) => {
  const root = await fleet.account("benchmark", "--objects", "none", ...HIGH_LIMITS);
  await root.bucket("large");
  const started = Date.now();
  await fillBucket(root, "large", KEYS, (i) => (i < FOLDERS ? `folders/${i}/data.json` : `flat/${i}.json`));
  console.log(`Stored ${KEYS} objects in ${Math.round((Date.now() - started) / 1000)} s.`);

  await signIn(page, root);
  await page.addInitScript(timeFirstRows);
  const devTools = await page.context().newCDPSession(page);
  const layouts = { "flat/": `${KEYS - FOLDERS} files`, "folders/": `${FOLDERS} folders`, "": "top level" };
  for (const [prefix, layout] of Object.entries(layouts)) {
    for (const cache of ["cold", "warm"]) {
      const times = [];
      while (times.length < SAMPLES) {
        await page.goto("/api/config");
        if (cache === "cold") await devTools.send("Network.clearBrowserCache");
        await page.goto(`/#/buckets/large?prefix=${prefix}`, { waitUntil: "commit" });
        times.push(Math.round(await page.evaluate(() => window.firstRows)));
      }
      times.sort((a, b) => a - b);
      console.log(`${layout}, ${cache} browser cache: median ${times[SAMPLES >> 1]} ms, maximum ${times.at(-1)} ms`);
    }
  }
});

function timeFirstRows() {
  window.firstRows = new Promise((resolve, reject) => {
    setTimeout(() => reject(new Error("no rows appeared")), 60_000);
    // A timer that is set in an animation frame fires after that frame is painted.
    const afterPaint = () => requestAnimationFrame(() => setTimeout(() => resolve(performance.now())));
    const observer = new MutationObserver(() => document.querySelector(".file-name") && afterPaint());
    observer.observe(document, { childList: true, subtree: true });
  });
}
