// Deletes users, groups and roles. IAM requires their keys, memberships and policies to be removed first.

import { hasCode } from "../../lib/errors.js";
import { navigate, refresh } from "../../lib/navigation.js";
import { button } from "../../ui/buttons.js";
import { changeDialog, runSteps } from "../editing/change.js";
import { shortName } from "../editing/choices.js";
import { paragraphs } from "../editing/controls.js";
import { policyText } from "../policy/document.js";
import { attachedArns, iam, inlineNames, list, memberships, nameParam, signedInIdentity } from "./api.js";

/** @import { Params } from "../../lib/http.js" */
/** @import { Step } from "../editing/change.js" */
/** @import { Identity } from "./api.js" */

const BLOCK_POLICY = "deny-all-during-deletion";
const EFFECTS = {
  User: "The user's access keys and inline policies are deleted too. Applications that use the keys stop working.",
  Group: "The group's inline policies are deleted too. Its members remain, without the group's policies.",
  Role: "The role's inline policies are deleted too. Sessions and replication rules that use it stop working.",
};

/**
 * @param {Identity} identity
 * @param {string} parent The address to open afterwards.
 */
export function deleteButton(identity, parent) {
  const { kind, name } = identity;
  const noun = kind.toLowerCase();
  function confirm() {
    const self = signedInIdentity();
    if (self?.kind === kind && self.name.toLowerCase() === name.toLowerCase()) {
      throw new Error(`You cannot delete the ${noun} that you are signed in with. Sign in as another user.`);
    }
    const steps = () => removalSteps(identity);
    confirmDeletion({ kind, name, params: nameParam(identity), steps, parent }, EFFECTS[kind]);
  }
  return button(`Delete ${noun}`, confirm, { kind: "danger" });
}

/**
 * @param {{kind: string, name: string, params: Params, steps: () => Promise<Step[]>, parent: string}} deletion
 * @param {string} effect
 */
export function confirmDeletion({ kind, name, params, steps, parent }, effect) {
  const noun = kind.toLowerCase();
  const remove = () => iam(`Delete${kind}`, params);
  const address = location.hash;
  async function apply() {
    try {
      // Trying the last step first ensures that nothing is removed if that step is not permitted.
      await remove();
    } catch (error) {
      if (!hasCode(error, "DeleteConflict")) throw error;
      // A partial failure leaves the page outdated.
      dialog.onclose = () => location.hash === address && refresh();
      await runSteps([...(await steps()), [`delete the ${noun}`, remove]]);
    }
  }
  const labels = { title: `Delete ${name}`, submit: `Delete ${noun}`, done: `Deleted ${name}.` };
  const after = () => navigate(parent);
  const dialog = changeDialog({ ...labels, confirmName: name, apply, after }, paragraphs(effect));
}

/**
 * Access ends before any policy is removed, because removing a Deny could otherwise add permissions.
 * @param {Identity} identity
 */
async function removalSteps(identity) {
  const { kind } = identity;
  /** @type {Step[]} */
  const steps = [];
  /** @type {(description: string, action: string, params: Params) => void} */
  const add = (description, action, params) =>
    steps.push([description, () => iam(action, { ...nameParam(identity), ...params })]);
  let inline = await inlineNames(identity);
  if (kind === "User") {
    for (const key of await list("ListAccessKeys", "AccessKeyMetadata", nameParam(identity))) {
      const AccessKeyId = key.text("AccessKeyId");
      add(`delete key ${AccessKeyId}`, "DeleteAccessKey", { AccessKeyId });
    }
    for (const GroupName of await memberships(identity))
      add(`leave ${GroupName}`, "RemoveUserFromGroup", { GroupName });
  } else if (kind === "Group") {
    for (const UserName of await memberships(identity)) add(`remove ${UserName}`, "RemoveUserFromGroup", { UserName });
  } else {
    const PolicyDocument = policyText([{ Effect: "Deny", Action: "*", Resource: "*" }]);
    add(`add policy ${BLOCK_POLICY}`, "PutRolePolicy", { PolicyName: BLOCK_POLICY, PolicyDocument });
    inline = [...inline.filter((name) => name !== BLOCK_POLICY), BLOCK_POLICY];
  }
  for (const PolicyArn of await attachedArns(identity)) {
    add(`detach ${shortName(PolicyArn)}`, `Detach${kind}Policy`, { PolicyArn });
  }
  for (const PolicyName of inline) add(`delete policy ${PolicyName}`, `Delete${kind}Policy`, { PolicyName });
  return steps;
}
