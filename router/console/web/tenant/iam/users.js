// The users and groups of the account.

import { h } from "../../lib/dom.js";
import { navigate } from "../../lib/navigation.js";
import { button } from "../../ui/buttons.js";
import { card, page } from "../../ui/layout.js";
import { empty, load } from "../../ui/states.js";
import { changeDialog, runSteps } from "../editing/change.js";
import { iam, list, nameParam } from "./api.js";
import { addressOf, CREATED, directory, firstPolicyField, nameField, nothing } from "./parts.js";

/** @param {import("../../lib/navigation.js").Route} route */
export default function usersPage({ signal }) {
  /** @type {(typeof CREATED)[]} */
  const columns = [{ title: "ARN", optional: true, cell: (row) => h("code", {}, row.text("Arn")) }, CREATED];
  const users = load(async () => {
    const none = empty({ icon: "user", title: "No users yet", text: "Create one for each application or person." });
    return directory("User", await list("ListUsers", "Users", {}, signal), { label: "Users", columns, empty: none });
  });
  const groups = load(async () => {
    const rows = await list("ListGroups", "Groups", {}, signal);
    return directory("Group", rows, { label: "Groups", columns, empty: nothing("No groups yet.") });
  });
  const createUser = button("Create user", () => create("User"), { icon: "plus", kind: "primary" });
  const createGroup = button("Create group", () => create("Group"));
  return page(
    { title: "Users", description: "Each user has its own access keys and permissions.", actions: createUser },
    card({}, users),
    card({ title: "Groups", description: "A group's policies apply to its members.", actions: createGroup }, groups),
  );
}

/** @param {"User" | "Group"} kind */
function create(kind) {
  const noun = kind.toLowerCase();
  const name = nameField();
  const policy = firstPolicyField();
  function apply() {
    const [identity, PolicyArn] = [nameParam({ kind, name: name.value() }), policy.value()];
    return runSteps([
      [`create the ${noun}`, () => iam(`Create${kind}`, identity)],
      !!PolicyArn && ["attach the policy", () => iam(`Attach${kind}Policy`, { ...identity, PolicyArn })],
    ]);
  }
  const after = () => navigate(addressOf(kind, name.value()));
  const labels = { title: `Create ${noun}`, submit: "Create", done: `Created the ${noun}.` };
  changeDialog({ ...labels, apply, after }, name.element, policy.element);
}
