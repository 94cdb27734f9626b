// Deduplication, and the space that it saves.

import { s3 } from "../../lib/aws.js";
import { bytes, percent } from "../../lib/format.js";
import { field, form } from "../../ui/forms.js";
import { card, stats } from "../../ui/layout.js";
import { load, notice, toast } from "../../ui/states.js";
import { checkbox } from "../editing/controls.js";
import { isEnabled, readSetting, status } from "./setting.js";

/** @import { Scope } from "./setting.js" */

/** @param {Scope} scope */
export function deduplication(scope) {
  const content = load(async (reload) => {
    const { xml, save } = await readSetting(scope, "deduplication");
    const enabled = checkbox(isEnabled(xml));
    async function onSubmit() {
      await save(status(enabled.checked));
      await reload();
      toast(`${enabled.checked ? "Enabled" : "Disabled"} deduplication.`);
    }
    const hint = "Existing objects do not change. Objects with SSE-KMS or SSE-C are not deduplicated.";
    const caveat =
      "Users who can upload here can find out whether any of your deduplicating buckets has the same data.";
    return form({ submit: "Save", onSubmit }, field("Deduplicate new uploads", enabled, hint), notice("info", caveat));
  });
  const description = "Stores repeated data only once. Use it for database dumps, disk images and build artefacts.";
  return [card({ title: "Deduplication", description }, content), load(() => savings(scope))];
}

/** @param {Scope} scope */
async function savings(scope) {
  const { headers } = await s3({ ...scope, method: "HEAD" });
  const sizes = [headers.get("x-bulkhead-logical-bytes"), headers.get("x-bulkhead-stored-bytes")];
  if (sizes.includes(null)) return notice("info", "Sizes are reported only to the account that owns the bucket.");
  const [logical, stored] = sizes.map(Number);
  const saved = Math.max(logical - stored, 0);
  return stats([
    { label: "Size of objects", value: bytes(logical), detail: "Counts against your quota" },
    { label: "Stored", value: bytes(stored), detail: "Shared data is counted once" },
    { label: "Saved", value: percent(saved && saved / logical), detail: bytes(saved) },
  ]);
}
