// The filters of lifecycle and replication rules. Forms edit the prefix, and keep the tags and sizes.

import { bytes } from "../../lib/format.js";
import { field, input } from "../../ui/forms.js";
import { exactValue, joinWords } from "../editing/controls.js";
import { edited } from "./setting.js";

/** @import { Xml, XmlFields } from "../../lib/xml.js" */

/**
 * In the older syntax, the prefix is a child of the rule itself.
 * @param {Xml} rule
 */
export function filterOf(rule) {
  return rule.find("Filter/And") ?? rule.find("Filter") ?? rule;
}

/** @param {Xml} rule */
export function describeFilter(rule) {
  const filter = filterOf(rule);
  const conditions = [
    ...filter.texts("Prefix").flatMap((prefix) => (prefix ? `start with "${prefix}"` : [])),
    ...filter.all("Tag").map((tag) => `have the tag ${tag.text("Key")}=${tag.text("Value")}`),
    ...filter.texts("ObjectSizeGreaterThan").map((size) => `are larger than ${bytes(Number(size))}`),
    ...filter.texts("ObjectSizeLessThan").map((size) => `are smaller than ${bytes(Number(size))}`),
  ];
  return conditions.length > 0 ? `objects that ${joinWords(conditions)}` : "all objects in the bucket";
}

/** @param {Xml} rule */
export function prefixField(rule) {
  const filter = filterOf(rule);
  const control = input({ value: filter.text("Prefix") });
  /** @returns {XmlFields} */
  function changes() {
    const prefix = exactValue(control);
    if (prefix === filter.text("Prefix")) return {};
    if (filter === rule) return { Prefix: prefix };
    const conditions = edited(filter, { Prefix: prefix || undefined });
    return { Filter: conditions.children.length > 1 ? { And: conditions } : conditions };
  }
  return { element: field("Prefix", control, "For example, logs/. Leave empty for the whole bucket."), changes };
}
