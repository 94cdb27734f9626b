// The managed policies of the account, and the built-in ones.

import { navigate } from "../../lib/navigation.js";
import { button } from "../../ui/buttons.js";
import { field, input } from "../../ui/forms.js";
import { card, page } from "../../ui/layout.js";
import { empty, load } from "../../ui/states.js";
import { changeDialog } from "../editing/change.js";
import { sideBySide } from "../editing/controls.js";
import { templatePicker } from "../policy/editor.js";
import { permissionTemplates } from "../policy/templates.js";
import { iam, list } from "./api.js";
import { addressOf, directory, nameField } from "./parts.js";

/** @param {import("../../lib/navigation.js").Route} route */
export default function policiesPage({ signal }) {
  /** @type {(Scope: string, label: string) => HTMLElement} */
  const policies = (Scope, label) =>
    load(async () =>
      directory("Policy", await list("ListPolicies", "Policies", { Scope }, signal), {
        label,
        columns: [
          { title: "Description", kind: "text", optional: true, cell: (policy) => policy.text("Description") },
          { title: "Attachments", kind: "number", cell: (policy) => policy.text("AttachmentCount") },
        ],
        empty: empty({ icon: "shield", title: "No policies yet", text: "Create one for a bucket or folder." }),
      }),
    );
  const actions = button("Create policy", create, { icon: "plus", kind: "primary" });
  return page(
    { title: "Policies", description: "Permissions that you can attach to users, groups and roles.", actions },
    card({ title: "Your policies" }, policies("Local", "Your policies")),
    card({ title: "Built-in policies" }, policies("AWS", "Built-in policies")),
  );
}

function create() {
  const name = nameField();
  const description = input();
  const { fields, text, preview } = templatePicker("Template", permissionTemplates());
  let arn = "";
  async function apply() {
    const params = { PolicyName: name.value(), Description: description.value || undefined, PolicyDocument: text() };
    arn = (await iam("CreatePolicy", params)).text("Policy/Arn");
  }
  const after = () => navigate(addressOf("Policy", arn));
  changeDialog(
    { title: "Create policy", submit: "Create", done: "Created the policy.", wide: true, apply, after, preview },
    sideBySide(name.element, field("Description (optional)", description)),
    fields,
  );
}
