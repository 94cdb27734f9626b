// Shows a policy, and changes it by statement or as JSON.

import { button, iconButton } from "../../ui/buttons.js";
import { field, select, textarea } from "../../ui/forms.js";
import { row } from "../../ui/layout.js";
import { changeDialog, runSteps } from "../editing/change.js";
import { dependingOn } from "../editing/controls.js";
import { statementList } from "./describe.js";
import { policyText, statementsOf } from "./document.js";

/** @import { Child } from "../../lib/dom.js" */
/** @import { Risk, Step } from "../editing/change.js" */
/** @import { Statement } from "./document.js" */
/**
 * @typedef {object} Template
 * @property {string} label
 * @property {Child} [fields]
 * @property {() => Statement[]} statements Empty until the fields are filled in.
 * @property {Step} [prepare] Creates a resource that the statements refer to.
 */
/**
 * @typedef {object} EditablePolicy
 * @property {string} text Empty if there is no policy.
 * @property {(text: string) => Promise<unknown>} save
 * @property {() => unknown} reload
 * @property {() => Template[]} templates
 * @property {boolean} [isOptional] Whether saving an empty text deletes the policy.
 * @property {(text: string) => Risk | false} [risk]
 */

const SAVED = "Saved the policy.";

/** @param {string} text */
function jsonInput(text) {
  return textarea(policyText(statementsOf(text), text), { rows: 18, required: true });
}

/**
 * @param {string} label
 * @param {Template[]} templates
 */
export function templatePicker(label, templates, { offersJson = true } = {}) {
  const json = jsonInput("");
  const forms = Object.fromEntries(templates.map((template) => [template.label, template.fields]));
  if (offersJson) forms["Custom JSON"] = field("Policy JSON", json);
  const menu = select(Object.keys(forms));
  const chosen = () => templates.at(menu.selectedIndex);
  const statements = () => chosen()?.statements() ?? [];
  return {
    fields: [field(label, menu), dependingOn(menu, forms)],
    statements,
    text: () => (chosen() ? policyText(statements()) : json.value),
    preview: () => statements().length > 0 && statementList(statements()),
    preparation: () => chosen()?.prepare,
  };
}

/** @param {EditablePolicy} policy */
export function policyEditor(policy) {
  const statements = statementsOf(policy.text);
  /** @param {number} i */
  const removeButton = (i) =>
    (statements.length > 1 || policy.isOptional) &&
    iconButton("trash", `Remove statement ${i + 1}`, () => removeStatement(policy, i));
  const add = button("Add statement", () => addStatement(policy), { icon: "plus" });
  const edit = button("Edit JSON", () => editJson(policy), { icon: "edit" });
  return [statements.length > 0 && statementList(statements, removeButton), row(add, edit)];
}

/** @param {EditablePolicy} policy */
function addStatement({ text, save, reload, templates, risk }) {
  const picker = templatePicker("Template", templates(), { offersJson: false });
  const existing = statementsOf(text);
  const known = new Set(existing.map((statement) => JSON.stringify(statement)));
  const added = () => picker.statements().filter((statement) => !known.has(JSON.stringify(statement)));
  const next = () => policyText([...existing, ...added()], text);
  const apply = () => runSteps([picker.preparation(), ["save the policy", () => save(next())]]);
  const labels = { title: "Add statement", submit: "Save policy", done: SAVED };
  changeDialog({ ...labels, apply, after: reload, preview: picker.preview, risk: () => risk?.(next()) }, picker.fields);
}

/**
 * @param {EditablePolicy} policy
 * @param {number} index
 */
function removeStatement({ text, save, reload, risk }, index) {
  const statements = statementsOf(text);
  const removed = statements.splice(index, 1);
  const next = statements.length > 0 ? policyText(statements, text) : "";
  const apply = () => save(next);
  const labels = { title: "Remove statement", submit: "Remove", done: "Removed the statement." };
  changeDialog({ ...labels, danger: true, apply, after: reload, risk: () => risk?.(next) }, statementList(removed));
}

/** @param {Omit<EditablePolicy, "templates">} policy */
export function editJson({ text, save, reload, risk }) {
  const json = jsonInput(text);
  const labels = { title: "Edit policy", submit: "Save policy", done: SAVED };
  changeDialog(
    { ...labels, wide: true, apply: () => save(json.value), after: reload, risk: () => risk?.(json.value) },
    field("Policy JSON", json),
  );
}
