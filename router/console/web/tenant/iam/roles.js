// The roles of the account.

import { navigate } from "../../lib/navigation.js";
import { button } from "../../ui/buttons.js";
import { field } from "../../ui/forms.js";
import { card, page } from "../../ui/layout.js";
import { empty, load } from "../../ui/states.js";
import { changeDialog, runSteps } from "../editing/change.js";
import { checkbox, sideBySide } from "../editing/controls.js";
import { describePrincipal } from "../policy/describe.js";
import { policyText, statementsOf } from "../policy/document.js";
import { templatePicker } from "../policy/editor.js";
import { SHARE_LINKS } from "../policy/templates.js";
import { iam, list } from "./api.js";
import { addressOf, CREATED, directory, firstPolicyField, nameField } from "./parts.js";
import { roleFields } from "./role-fields.js";
import { trustTemplates } from "./trust.js";

/** @param {import("../../lib/navigation.js").Route} route */
export default function rolesPage({ signal }) {
  const roles = load(async () =>
    directory("Role", await list("ListRoles", "Roles", {}, signal), {
      label: "Roles",
      columns: [
        { title: "Trusts", kind: "text", cell: trusted },
        { title: "Description", kind: "text", optional: true, cell: (role) => role.text("Description") },
        CREATED,
      ],
      empty: empty({ icon: "badge", title: "No roles yet", text: "Create one for a single sign-on group or a job." }),
    }),
  );
  const actions = button("Create role", create, { icon: "plus", kind: "primary" });
  const description = "A role gives temporary credentials to the people and services that it trusts.";
  return page({ title: "Roles", description, actions }, card({}, roles));
}

/** @param {import("../../lib/xml.js").Xml} role */
function trusted(role) {
  const names = statementsOf(decodeURIComponent(role.text("AssumeRolePolicyDocument")))
    .filter(({ Effect }) => Effect === "Allow")
    .map(({ Principal = "*", Condition }) => describePrincipal(Principal) + (Condition ? " (with conditions)" : ""));
  return [...new Set(names)].join(", ");
}

function create() {
  const name = nameField();
  const trust = templatePicker("Who can assume the role", trustTemplates());
  const settings = roleFields();
  const policy = firstPolicyField();
  const shares = checkbox(false);
  function apply() {
    const [RoleName, PolicyArn] = [name.value(), policy.value()];
    const role = { RoleName, AssumeRolePolicyDocument: trust.text(), ...settings.params() };
    const sharing = { RoleName, PolicyName: "share-links", PolicyDocument: policyText([SHARE_LINKS]) };
    return runSteps([
      trust.preparation(),
      ["create the role", () => iam("CreateRole", role)],
      !!PolicyArn && ["attach the policy", () => iam("AttachRolePolicy", { RoleName, PolicyArn })],
      shares.checked && ["allow share links", () => iam("PutRolePolicy", sharing)],
    ]);
  }
  const after = () => navigate(addressOf("Role", name.value()));
  changeDialog(
    { title: "Create role", submit: "Create", done: "Created the role.", wide: true, apply, after },
    sideBySide(name.element, policy.element),
    trust.fields,
    settings.element,
    field("Allow share links", shares, "A link to an object can outlast its creator's session by up to seven days."),
  );
}
