// Links, lists and fields that the IAM pages share.

import { fill, h } from "../../lib/dom.js";
import { href } from "../../lib/navigation.js";
import { field, input } from "../../ui/forms.js";
import { icon } from "../../ui/icons.js";
import { facts, timeAgo } from "../../ui/layout.js";
import { empty } from "../../ui/states.js";
import { table } from "../../ui/table.js";
import { iamChoices, shortName } from "../editing/choices.js";
import { resourceField } from "../editing/controls.js";

/** @import { Child } from "../../lib/dom.js" */
/** @import { Xml } from "../../lib/xml.js" */
/** @import { Column, TableOptions } from "../../ui/table.js" */
/** @typedef {keyof typeof PATHS} Kind */

const PATHS = { User: ["users"], Group: ["users", "groups"], Role: ["roles"], Policy: ["policies"] };
const ICONS = /** @type {const} */ ({ User: "user", Group: "grid", Role: "badge", Policy: "shield" });
const ROWS_WITHOUT_FILTER = 10;

/** @type {Column<Xml>} */
export const CREATED = { title: "Created", cell: (entry) => timeAgo(entry.text("CreateDate")), optional: true };

/**
 * @param {Kind} kind
 * @param {string} id A name, or the ARN of a policy.
 */
export function addressOf(kind, id) {
  return href([...PATHS[kind], id]);
}

/**
 * @param {Kind} kind
 * @param {string} id
 */
export function linkTo(kind, id) {
  return h("a", { class: "named", href: addressOf(kind, id) }, icon(ICONS[kind]), shortName(id));
}

/**
 * A table whose first column links to each entry. A long one can be filtered by name.
 * @param {Kind} kind
 * @param {Xml[]} rows
 * @param {TableOptions<Xml>} options
 */
export function directory(kind, rows, options) {
  const id = kind === "Policy" ? "Arn" : `${kind}Name`;
  /** @type {Column<Xml>[]} */
  const columns = [{ title: "Name", kind: "text", cell: (row) => linkTo(kind, row.text(id)) }, ...options.columns];
  const all = table(rows, { ...options, columns });
  if (rows.length <= ROWS_WITHOUT_FILTER) return all;
  const results = h("div", { class: "slot" }, all);
  const filter = input({ type: "search", placeholder: "Filter by name", "aria-label": `Filter ${options.label}` });
  filter.addEventListener("input", () => {
    const matches = rows.filter((row) => row.text(`${kind}Name`).toLowerCase().includes(filter.value.toLowerCase()));
    fill(results, table(matches, { ...options, columns, empty: empty({ title: "No names match" }) }));
  });
  return [filter, results];
}

/**
 * @param {Xml} entity
 * @param {Record<string, Child>} [more]
 */
export function details(entity, more) {
  const tags = entity.all("Tags/member").map((tag) => `${tag.text("Key")}=${tag.text("Value")}`);
  return facts({
    ARN: h("code", {}, entity.text("Arn")),
    Description: entity.text("Description") || undefined,
    Created: timeAgo(entity.text("CreateDate")),
    Tags: tags.join(", ") || undefined,
    ...more,
  });
}

export function nameField() {
  const control = input({ required: true, pattern: "[\\w+=,.@\\-]+" });
  return { element: field("Name", control, "Letters, digits and + = , . @ _ -"), value: () => control.value };
}

export function firstPolicyField() {
  return resourceField("Policy", iamChoices("Policies"), { none: "Add permissions later" });
}

/** @param {string} text */
export function nothing(text) {
  return h("p", { class: "muted" }, text);
}
