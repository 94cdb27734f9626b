// Attached policies and group membership.

import { button, iconButton } from "../../ui/buttons.js";
import { card } from "../../ui/layout.js";
import { load } from "../../ui/states.js";
import { table } from "../../ui/table.js";
import { changeDialog } from "../editing/change.js";
import { iamChoices, shortName } from "../editing/choices.js";
import { paragraphs, resourceField } from "../editing/controls.js";
import { attachedArns, iam, memberships, nameParam } from "./api.js";
import { linkTo, nothing } from "./parts.js";

/** @import { Identity } from "./api.js" */
/**
 * @typedef {object} Relation
 * @property {string} title
 * @property {"Policy" | "User" | "Group"} kind The kind of the listed entries.
 * @property {() => Promise<string[]>} read
 * @property {{title: string, submit: string, done: string, action: string}} add
 * @property {{effect: string, submit: string, done: string, action: string}} remove
 */

/**
 * @param {Identity} identity
 * @param {AbortSignal} signal
 */
export function attachedPolicies(identity, signal) {
  const { kind, name } = identity;
  const effect = `The policy will no longer apply to ${name}.`;
  return relationCard(identity, {
    title: "Attached policies",
    kind: "Policy",
    read: () => attachedArns(identity, signal),
    add: { title: "Attach policy", submit: "Attach", done: "Attached the policy.", action: `Attach${kind}Policy` },
    remove: { effect, submit: "Detach", done: "Detached the policy.", action: `Detach${kind}Policy` },
  });
}

/**
 * @param {Identity} identity
 * @param {AbortSignal} signal
 */
export function membershipCard(identity, signal) {
  const isUser = identity.kind === "User";
  const title = isUser ? "Add to group" : "Add member";
  const effect = "The user will leave the group, and its policies will no longer apply.";
  return relationCard(identity, {
    title: isUser ? "Groups" : "Members",
    kind: isUser ? "Group" : "User",
    read: () => memberships(identity, signal),
    add: { title, submit: "Add", done: "Added the user to the group.", action: "AddUserToGroup" },
    remove: { effect, submit: "Remove", done: "Removed the user from the group.", action: "RemoveUserFromGroup" },
  });
}

/**
 * @param {Identity} identity
 * @param {Relation} relation
 */
function relationCard(identity, { title, kind, read, add, remove }) {
  const parameter = kind === "Policy" ? "PolicyArn" : `${kind}Name`;
  /** @type {(action: string, id: string) => Promise<unknown>} */
  const call = (action, id) => iam(action, { ...nameParam(identity), [parameter]: id });
  /** @param {string} id */
  function removeButton(id) {
    const title = `${remove.submit} ${shortName(id)}`;
    const change = { ...remove, title, danger: true, apply: () => call(remove.action, id), after: content.reload };
    return iconButton("close", title, () => changeDialog(change, paragraphs(remove.effect)));
  }
  function choose() {
    const choice =
      kind === "Policy"
        ? resourceField(kind, iamChoices("Policies"))
        : resourceField(kind, iamChoices(`${kind}s`, parameter), { typed: "name" });
    changeDialog({ ...add, apply: () => call(add.action, choice.value()), after: content.reload }, choice.element);
  }
  /** @type {import("../../ui/table.js").Column<string>[]} */
  const columns = [
    { title: kind, kind: "text", cell: (id) => linkTo(kind, id) },
    { title: "Actions", kind: "actions", cell: removeButton },
  ];
  const options = { label: title, columns, empty: nothing(`No ${title.toLowerCase()}.`) };
  const content = load(async () => table(await read(), options));
  return card({ title, actions: button(add.title, choose) }, content);
}
