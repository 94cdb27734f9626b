// Shows and edits the tags of an object.

import { s3 } from "../../lib/aws.js";
import { fill, h } from "../../lib/dom.js";
import { toXml } from "../../lib/xml.js";
import { button, iconButton } from "../../ui/buttons.js";
import { formDialog } from "../../ui/dialog.js";
import { input } from "../../ui/forms.js";
import { card, facts, row } from "../../ui/layout.js";
import { toast } from "../../ui/states.js";
import { locate } from "./address.js";
import { loadIfAllowed } from "./optional.js";
import { readTags } from "./read.js";

/** @import { Address } from "./address.js" */

const TAGS_MAX = 10;

/**
 * @param {Address} address
 * @param {AbortSignal} signal
 */
export function tagsCard(address, signal) {
  const actions = h("div", { class: "slot" });
  // Saving replaces all tags, so the editor starts from a fresh read.
  const edit = button("Edit tags", async () => editTags(address, await readTags(address, signal), content.reload));
  const content = loadIfAllowed("tags", async () => {
    const tags = await readTags(address, signal);
    if (address.at === undefined && !edit.isConnected) fill(actions, edit);
    return Object.keys(tags).length > 0 ? facts(tags) : h("p", { class: "muted" }, "This file has no tags.");
  });
  return card({ title: "Tags", actions }, content);
}

/**
 * @param {Address} address
 * @param {Record<string, string>} tags
 * @param {() => unknown} onSaved
 */
function editTags(address, tags, onSaved) {
  const lines = h("div", { class: "slot" });
  const add = button("Add tag", () => addLine().focus(), { icon: "plus" });
  function addLine(key = "", value = "") {
    const keyInput = input({ value: key, "aria-label": "Tag key", placeholder: "Key", required: true });
    const valueInput = input({ value, "aria-label": "Tag value", placeholder: "Value" });
    const remove = iconButton("close", "Remove tag", () => {
      line.remove();
      add.disabled = false;
      add.focus();
    });
    const line = lines.appendChild(h("div", { class: "tag-line" }, keyInput, valueInput, remove));
    add.disabled = lines.children.length >= TAGS_MAX;
    return keyInput;
  }
  async function onSubmit() {
    const pairs = Array.from(lines.children, (line) => line.querySelectorAll("input"));
    const Tag = pairs.map(([key, value]) => ({ Key: key.value, Value: value.value }));
    await s3({ ...locate(address, { tagging: "" }), method: "PUT", body: toXml("Tagging", { TagSet: { Tag } }) });
    toast("Saved the tags.");
    onSaved();
  }
  for (const [key, value] of Object.entries(tags)) addLine(key, value);
  if (lines.children.length === 0) addLine();
  const rules = `A file can have ${TAGS_MAX} tags. Use letters, digits, spaces and + - = . _ : / @`;
  formDialog({ title: "Edit tags", submit: "Save", onSubmit }, h("p", { class: "muted" }, rules), lines, row(add));
}
