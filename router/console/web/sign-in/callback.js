// Completes single sign-on when the identity provider sends the browser back.

import { h } from "../lib/dom.js";
import { duration } from "../lib/format.js";
import { refresh } from "../lib/navigation.js";
import { saveSession } from "../lib/session.js";
import { button } from "../ui/buttons.js";
import { field, form, input } from "../ui/forms.js";
import { facts } from "../ui/layout.js";
import { errorBox } from "../ui/states.js";
import { createOperatorSession, listRoles, sessionForRole } from "./credentials.js";
import { cleanAddress, proceed } from "./destination.js";
import { LAST_ACCOUNT, signInForms } from "./forms.js";
import { step } from "./frame.js";
import { finishAttempt, takeAttempt } from "./oidc.js";

/** @import { Role } from "./credentials.js" */
/** @import { Destination } from "./destination.js" */
/** @import { Person } from "./oidc.js" */

/** These claims say nothing about the person. */
const PROTOCOL_CLAIMS = ["at_hash", "auth_time", "c_hash", "exp", "iat", "jti", "nbf", "nonce", "s_hash", "sid"];

/** Signs the person in, or returns the next step. */
export async function handleCallback() {
  const response = new URLSearchParams(location.search);
  const attempt = takeAttempt();
  const destination = attempt?.destination ?? { area: "tenant" };
  cleanAddress(destination);
  let person;
  try {
    person = await finishAttempt(attempt, response);
    if (destination.area === "tenant") return await signInTenant(person, destination);
    saveSession("operator", await createOperatorSession({ id_token: person.idToken }));
    return proceed(destination);
  } catch (error) {
    // Without `forceLogin`, the provider would immediately send back the person who was just refused.
    const message = [errorBox(error), person && receivedClaims(person)];
    return signInForms(destination, { message, forceLogin: Boolean(person) });
  }
}

/**
 * @param {Person} person
 * @param {Destination} destination
 */
async function signInTenant(person, destination) {
  const { account = "" } = destination;
  const roles = await listRoles(account, person);
  if (roles.length === 0) {
    const areGroupsWithheld = !person.claims.groups && "groups" in Object(person.claims._claim_names);
    const advice = areGroupsWithheld
      ? "The identity provider left your groups out, probably because there are too many. Ask its administrator to " +
        "send only the groups that Bulkhead uses."
      : "Send the claims below to its administrator.";
    throw new Error(`No role in account ${account} trusts ${person.name}. ${advice}`);
  }
  /** @param {Role} role */
  async function assume(role) {
    saveSession("tenant", await sessionForRole(role, person));
    localStorage.setItem(LAST_ACCOUNT, account);
    proceed(destination);
  }
  if (roles.length === 1) return assume(roles[0]);
  return step("Choose a role", `${person.name} can use several roles in account ${account}.`, roleForm(roles, assume));
}

/**
 * @param {Role[]} roles
 * @param {(role: Role) => Promise<void>} assume
 */
function roleForm(roles, assume) {
  const radios = roles.map((_, index) => input({ type: "radio", name: "role", checked: index === 0 }));
  const choices = roles.map((role, index) =>
    field(role.name, radios[index], `Session lasts ${duration(role.seconds)}`),
  );
  const onSubmit = () => assume(roles[radios.findIndex((radio) => radio.checked)]);
  return form(
    { submit: "Continue", onSubmit, actions: button("Cancel", refresh) },
    h("fieldset", { class: "sign-in-roles", "aria-label": "Role" }, choices),
  );
}

/** @param {Person} person */
function receivedClaims({ claims }) {
  /** @param {unknown} value */
  const asText = (value) => (typeof value === "string" ? value : JSON.stringify(value));
  const shown = Object.entries(claims)
    .filter(([name]) => !PROTOCOL_CLAIMS.includes(name))
    .map(([name, value]) => [name, [value].flat().map(asText).join(", ") || "(empty)"]);
  const summary = h("summary", {}, "Claims from your identity provider");
  return h("details", { class: "sign-in-claims", open: true }, summary, facts(Object.fromEntries(shown)));
}
