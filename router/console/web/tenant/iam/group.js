// A group's members and permissions.

import { columns } from "../../ui/layout.js";
import { identityPage } from "./identity-page.js";
import { inlinePolicies } from "./inline-policies.js";
import { attachedPolicies, membershipCard } from "./relations.js";

/** @param {import("../../lib/navigation.js").Route} route */
export default function groupPage({ params, signal }) {
  /** @type {import("./api.js").Identity} */
  const group = { kind: "Group", name: params.group };
  const relations = columns(membershipCard(group, signal), attachedPolicies(group, signal));
  return identityPage(group, signal, { cards: [relations, inlinePolicies(group, signal)] });
}
