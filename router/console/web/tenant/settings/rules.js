// A list of rules that are added, edited and deleted one at a time. The other rules are written back as they were read.

import { h } from "../../lib/dom.js";
import { button, iconButton } from "../../ui/buttons.js";
import { badge, row } from "../../ui/layout.js";
import { empty } from "../../ui/states.js";
import { changeDialog } from "../editing/change.js";
import { entries } from "../editing/controls.js";

/** @import { Child } from "../../lib/dom.js" */
/** @import { Xml } from "../../lib/xml.js" */
/**
 * @typedef {object} RuleForm
 * @property {Child} fields
 * @property {() => Xml} value
 * @property {() => string | false} [missing] Says what the user still has to enter.
 * @property {() => import("../editing/change.js").Risk | false} [risk]
 * @property {(rules: Xml[]) => Promise<unknown>} [save] Replaces the list's function.
 */
/**
 * @typedef {object} RuleList
 * @property {Xml[]} rules
 * @property {Xml} blank The initial values of a new rule.
 * @property {(rule: Xml) => RuleForm} form
 * @property {(rule: Xml) => Child} describe
 * @property {(rules: Xml[]) => Promise<unknown>} save
 * @property {() => unknown} reload
 * @property {Parameters<typeof empty>[0]} none
 * @property {Child} [actions]
 */

/** @param {RuleList} list */
export function ruleList(list) {
  const { rules, describe, none, actions } = list;
  const add = button("Add rule", () => editRule(list, rules.length), { icon: "plus" });
  if (rules.length === 0) return empty({ ...none, action: add });
  const items = rules.map((rule, i) => {
    const name = rule.text("ID") || rule.text("Id") || `Rule ${i + 1}`;
    const edit = iconButton("edit", `Edit ${name}`, () => editRule(list, i));
    const remove = iconButton("trash", `Delete ${name}`, () => deleteRule(list, i));
    return { title: ruleTitle(name, rule.text("Status")), body: describe(rule), actions: [edit, remove] };
  });
  return [entries(items), row(add, actions)];
}

/**
 * @param {string} name
 * @param {string} state
 */
export function ruleTitle(name, state) {
  const tone = state === "Enabled" ? "good" : state === "Paused" ? "warn" : "neutral";
  return [h("strong", {}, name), state && badge(state, tone)];
}

/**
 * @param {RuleList} list
 * @param {number} index
 */
function editRule({ rules, blank, form, describe, reload, ...list }, index) {
  const { fields, value, missing, risk, save = list.save } = form(rules[index] ?? blank);
  async function apply() {
    const problem = missing?.();
    if (problem) throw new Error(problem);
    await save(rules.toSpliced(index, 1, value()));
  }
  const labels = { title: rules[index] ? "Edit rule" : "Add rule", submit: "Save rule", done: "Saved the rule." };
  const preview = () => missing?.() || describe(value());
  changeDialog({ ...labels, wide: true, apply, after: reload, preview, risk }, fields);
}

/**
 * @param {RuleList} list
 * @param {number} index
 */
function deleteRule({ rules, describe, save, reload }, index) {
  const labels = { title: "Delete rule", submit: "Delete rule", done: "Deleted the rule." };
  const apply = () => save(rules.toSpliced(index, 1));
  changeDialog({ ...labels, danger: true, apply, after: reload, preview: () => describe(rules[index]) });
}
