// The policies that are stored in a user, group or role.

import { h } from "../../lib/dom.js";
import { button, iconButton } from "../../ui/buttons.js";
import { card, row } from "../../ui/layout.js";
import { load } from "../../ui/states.js";
import { changeDialog, requireUnchanged } from "../editing/change.js";
import { statementList } from "../policy/describe.js";
import { statementsOf } from "../policy/document.js";
import { editJson, templatePicker } from "../policy/editor.js";
import { permissionTemplates } from "../policy/templates.js";
import { iam, inlineNames, nameParam } from "./api.js";
import { nameField, nothing } from "./parts.js";

/** @import { Identity } from "./api.js" */

/**
 * @param {Identity} identity
 * @param {AbortSignal} signal
 */
export function inlinePolicies(identity, signal) {
  const content = load(async (reload) => {
    const policies = [];
    for (const name of await inlineNames(identity, signal)) policies.push(await show(identity, name, reload, signal));
    return policies.length > 0 ? policies : nothing("No inline policies.");
  });
  const description = `Policies that belong to this ${identity.kind.toLowerCase()} only.`;
  const actions = button("Add inline policy", () => add(identity, content.reload));
  return Object.assign(card({ title: "Inline policies", description, actions }, content), { reload: content.reload });
}

/**
 * @param {Identity} identity
 * @param {string} name
 * @param {() => unknown} reload
 * @param {AbortSignal} signal
 */
async function show(identity, name, reload, signal) {
  const params = { ...nameParam(identity), PolicyName: name };
  /** @param {AbortSignal} [signal] */
  const read = async (signal) =>
    decodeURIComponent((await iam(`Get${identity.kind}Policy`, params, signal)).text("PolicyDocument"));
  const text = await read(signal);
  /** @type {(verb: string, PolicyDocument?: string) => Promise<void>} */
  const write = async (verb, PolicyDocument) => {
    requireUnchanged(text, await read());
    await iam(`${verb}${identity.kind}Policy`, { ...params, PolicyDocument });
  };
  const statements = () => statementList(statementsOf(text));
  const labels = { title: `Delete ${name}`, submit: "Delete policy", done: "Deleted the policy." };
  const deletion = { ...labels, danger: true, apply: () => write("Delete"), after: reload };
  const actions = row(
    iconButton("edit", `Edit ${name}`, () => editJson({ text, save: (next) => write("Put", next), reload })),
    iconButton("trash", labels.title, () => changeDialog(deletion, statements())),
  );
  return h("div", {}, h("div", { class: "heading" }, h("h3", {}, name), actions), statements());
}

/**
 * @param {Identity} identity
 * @param {() => unknown} after
 */
function add(identity, after) {
  const name = nameField();
  const { fields, text, preview } = templatePicker("Template", permissionTemplates());
  async function apply() {
    const PolicyName = name.value();
    const isTaken = (await inlineNames(identity)).some((known) => known.toLowerCase() === PolicyName.toLowerCase());
    if (isTaken) throw new Error(`An inline policy named ${PolicyName} already exists. Choose another name.`);
    await iam(`Put${identity.kind}Policy`, { ...nameParam(identity), PolicyName, PolicyDocument: text() });
  }
  const labels = { title: "Add inline policy", submit: "Save policy", done: "Saved the policy." };
  changeDialog({ ...labels, wide: true, apply, after, preview }, name.element, fields);
}
