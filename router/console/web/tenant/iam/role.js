// A role's trust policy, permissions and sessions.

import { now } from "../../lib/http.js";
import { button } from "../../ui/buttons.js";
import { card } from "../../ui/layout.js";
import { changeDialog, requireUnchanged } from "../editing/change.js";
import { paragraphs } from "../editing/controls.js";
import { policyText } from "../policy/document.js";
import { policyEditor } from "../policy/editor.js";
import { iam } from "./api.js";
import { identityPage } from "./identity-page.js";
import { inlinePolicies } from "./inline-policies.js";
import { details } from "./parts.js";
import { attachedPolicies } from "./relations.js";
import { roleFields, sessionLength } from "./role-fields.js";
import { trustTemplates } from "./trust.js";

const REVOCATION_POLICY = "console-revoked-sessions";
/** The console's estimate of the server's time can be a few seconds behind. */
const CLOCK_MARGIN_SECONDS = 5;

/** @param {import("../../lib/navigation.js").Route} route */
export default function rolePage({ params, signal }) {
  /** @type {import("./api.js").Identity} */
  const role = { kind: "Role", name: params.role };
  const inline = inlinePolicies(role, signal);
  const actions = button("Revoke sessions", () => revokeSessions(role.name, inline.reload));
  return identityPage(role, signal, { overview, actions, cards: [attachedPolicies(role, signal), inline] });
}

/**
 * @param {import("../../lib/xml.js").Xml} role
 * @param {() => unknown} reload
 */
function overview(role, reload) {
  const RoleName = role.text("RoleName");
  /** @type {(action: string, params: Record<string, string>) => Promise<void>} */
  const update = async (action, params) => {
    requireUnchanged(role, (await iam("GetRole", { RoleName })).find("Role"));
    await iam(action, { RoleName, ...params });
  };
  function edit() {
    const { element, params } = roleFields(role);
    const apply = () => update("UpdateRole", params());
    changeDialog({ title: "Edit role", submit: "Save", done: "Saved the role.", apply, after: reload }, element);
  }
  const trust = policyEditor({
    text: decodeURIComponent(role.text("AssumeRolePolicyDocument")),
    save: (PolicyDocument) => update("UpdateAssumeRolePolicy", { PolicyDocument }),
    templates: trustTemplates,
    reload,
  });
  const session = { "Maximum session": sessionLength(Number(role.text("MaxSessionDuration"))) };
  const description = "Decides who can assume this role. Changing it does not end existing sessions.";
  return [
    card({ title: "Details", actions: button("Edit", edit) }, details(role, session)),
    card({ title: "Trust policy", description }, trust),
  ];
}

/**
 * @param {string} RoleName
 * @param {() => unknown} after
 */
function revokeSessions(RoleName, after) {
  function apply() {
    const cutoff = new Date(now() + CLOCK_MARGIN_SECONDS * 1000).toISOString();
    const Condition = { DateLessThan: { "aws:TokenIssueTime": cutoff } };
    const PolicyDocument = policyText([{ Effect: "Deny", Action: "*", Resource: "*", Condition }]);
    return iam("PutRolePolicy", { RoleName, PolicyName: REVOCATION_POLICY, PolicyDocument });
  }
  const labels = { title: "Revoke sessions", submit: "Revoke sessions", done: "Revoked the sessions." };
  const effect = paragraphs(
    "All current sessions of this role and their share links lose access. New sessions work after a few seconds.",
    `This sets the inline policy ${REVOCATION_POLICY}. Deleting that policy restores their access.`,
  );
  changeDialog({ ...labels, confirmName: RoleName, apply, after }, effect);
}
