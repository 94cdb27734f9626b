// A user's keys, permissions and groups.

import { columns } from "../../ui/layout.js";
import { identityPage } from "./identity-page.js";
import { keysCard } from "./keys.js";
import { inlinePolicies } from "./inline-policies.js";
import { attachedPolicies, membershipCard } from "./relations.js";

/** @param {import("../../lib/navigation.js").Route} route */
export default function userPage({ params, signal }) {
  /** @type {import("./api.js").Identity} */
  const user = { kind: "User", name: params.user };
  const relations = columns(attachedPolicies(user, signal), membershipCard(user, signal));
  return identityPage(user, signal, { cards: [keysCard(user.name, signal), relations, inlinePolicies(user, signal)] });
}
