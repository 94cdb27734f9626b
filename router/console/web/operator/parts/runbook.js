// Shows a section of docs/operators/runbooks.md, which is embedded in the program. Only the Markdown that the runbooks
// use is supported: paragraphs, numbered steps, code, tables, bold text and links.

import { h } from "../../lib/dom.js";
import { send } from "../../lib/http.js";
import { button, codeBlock } from "../../ui/buttons.js";
import { dialog } from "../../ui/dialog.js";
import { stack } from "../../ui/layout.js";
import { load, notice } from "../../ui/states.js";
import { table } from "../../ui/table.js";
import { words } from "./text.js";

/** @import { Child } from "../../lib/dom.js" */

const SOURCE = "docs/operators/runbooks.md";

/** @param {string} kind */
export function runbookButton(kind) {
  return button("Runbook", () => openRunbook(kind), { icon: "text" });
}

/** @param {string} kind */
export function openRunbook(kind) {
  const content = load(async () => {
    const response = await send(`/assets/${SOURCE}`);
    if (!response.ok) throw new Error(`The runbooks could not be loaded (status ${response.status}).`);
    const sections = (await response.text()).replace(/<!--.*?-->/gs, "").split(/^## /m);
    const section = sections.find((text) => text.startsWith(`${kind}\n`));
    if (!section) throw new Error(`This build has no runbook for ${kind}. See ${SOURCE} in the newest release.`);
    const examples = "The commands use example names, such as c1, c1-2 and dev. Replace them with your own.";
    return [notice("info", examples), blocks(section.slice(kind.length))];
  });
  dialog({ title: `Runbook: ${words(kind)}`, wide: true }, h("div", { class: "stack runbook" }, content));
}

/**
 * @param {string} markdown
 * @returns {Child}
 */
function blocks(markdown) {
  const [steps, code, paragraph] = [/^\d+\. .*\n(?:(?:\d+\. .*| .*)?\n)*/, /^```[^]*?^```/, /^(?: *\S.*\n)+/];
  const pattern = new RegExp([steps, code, paragraph].map(({ source }) => source).join("|"), "gm");
  return `${markdown}\n`.match(pattern)?.map((block) => {
    if (block.startsWith("```")) return codeBlock(block.split("\n").slice(1, -1).join("\n"), "Command");
    if (block.startsWith("|")) return markdownTable(block);
    if (!/^\d+\. /.test(block)) return h("p", {}, inline(block));
    const items = block.split(/^\d+\. /m).slice(1);
    return h("ol", { start: parseInt(block) }, ...items.map((item) => h("li", {}, stack(blocks(outdent(item))))));
  });
}

/** @param {string} text */
function outdent(text) {
  return text.replace(/^ {3}/gm, "");
}

/** @param {string} block */
function markdownTable(block) {
  const lines = block.trim().split("\n");
  const [titles, , ...rows] = lines.map((line) => line.split("|").slice(1, -1));
  return table(rows, {
    label: titles.join("and").trim(),
    columns: titles.map((title, i) => ({ title, kind: "text", cell: (row) => inline(row[i]) })),
    empty: undefined,
  });
}

/**
 * @param {string} text
 * @returns {Child}
 */
function inline(text) {
  return text.split(/(`[^`]+`|\*\*[^*]+\*\*|\[[^\]]+\]\([^)]+\))/).map((part, i) => {
    if (i % 2 === 0) return part;
    if (part.startsWith("`")) return h("code", {}, part.slice(1, -1));
    if (part.startsWith("*")) return h("strong", {}, inline(part.slice(2, -2)));
    const [label, target] = part.slice(1, -1).split("](");
    if (target.startsWith("#"))
      return h("button", { class: "link", onclick: () => openRunbook(target.slice(1)) }, label);
    // The other pages of the manual are not embedded.
    const path = new URL(target, `${origin}/${SOURCE}`).pathname.slice(1);
    return [inline(label), " ", h("small", {}, `(${path})`)];
  });
}
