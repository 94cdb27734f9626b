// The first step of signing in: single sign-on, an access key or an operator token.

import { config, providersFor } from "../lib/config.js";
import { h } from "../lib/dom.js";
import { AREAS, saveSession, session } from "../lib/session.js";
import { button } from "../ui/buttons.js";
import { field, form, input } from "../ui/forms.js";
import { links } from "../ui/layout.js";
import { sessionForKey, sessionForToken } from "./credentials.js";
import { landingAddress, proceed, signInAddress } from "./destination.js";
import { step } from "./frame.js";
import { startAttempt } from "./oidc.js";

/** @import { Destination } from "./destination.js" */

/** The key in `localStorage` of the account that was last used with single sign-on. */
export const LAST_ACCOUNT = "last-account";
const AREA_LABELS = { tenant: "Tenant", operator: "Operator" };
const DESCRIPTIONS = {
  tenant: "Browse your files and manage your account.",
  operator: "Monitor and manage the fleet.",
};
const SECRET = { type: "password", required: true, autocomplete: "current-password" };
/** Other characters cannot be sent in a header. */
const ONE_WORD = { pattern: "\\s*[!-~]+\\s*", title: "ASCII characters without spaces" };

/**
 * @param {Destination} destination
 * @param {{message?: import("../lib/dom.js").Child, forceLogin?: boolean}} [options]
 */
export function signInForms(destination, { message, forceLogin = false } = {}) {
  const hasProviders = providersFor(destination.area).length > 0;
  const direct = destination.area === "tenant" ? keyForm(destination) : tokenForm(destination);
  if (hasProviders) direct.querySelector(".primary")?.classList.remove("primary");
  const element = step(
    "Sign in",
    DESCRIPTIONS[destination.area],
    config.operators && areaSwitch(destination),
    message,
    hasProviders && [providerForm(destination, forceLogin), h("p", { class: "sign-in-divider" }, "or")],
    direct,
  );
  element.querySelector("form :is(input, button)")?.setAttribute("autofocus", "");
  return element;
}

/** @param {Destination} destination */
function areaSwitch(destination) {
  const items = AREAS.map((area) => {
    const address = session(area) ? landingAddress : signInAddress;
    return { label: AREA_LABELS[area], href: address({ ...destination, area }), current: area === destination.area };
  });
  return links("segmented", "Sign in as", items);
}

/** @param {Destination} destination */
function keyForm(destination) {
  const id = input({ required: true, autocomplete: "username", ...ONE_WORD });
  const secret = input(SECRET);
  async function onSubmit() {
    saveSession("tenant", await sessionForKey({ accessKeyId: id.value.trim(), secretAccessKey: secret.value.trim() }));
    proceed(destination);
  }
  return form(
    { submit: "Sign in", onSubmit },
    field("Access key ID", id),
    field("Secret access key", secret, "The console does not store or send your secret."),
  );
}

/** @param {Destination} destination */
function tokenForm(destination) {
  const token = input({ ...SECRET, ...ONE_WORD });
  async function onSubmit() {
    saveSession("operator", await sessionForToken(token.value.trim()));
    proceed(destination);
  }
  const hint = ["Create one with ", h("code", {}, "bulkhead token create"), "."];
  return form({ submit: "Sign in", onSubmit }, field("Operator token", token, hint));
}

/**
 * @param {Destination} destination
 * @param {boolean} forceLogin
 */
function providerForm(destination, forceLogin) {
  const value = destination.account ?? localStorage.getItem(LAST_ACCOUNT);
  const account = input({
    value,
    required: true,
    inputmode: "numeric",
    pattern: "\\s*\\d{12}\\s*",
    title: "12 digits",
    placeholder: "12 digits",
  });
  /** @param {string} name */
  async function start(name) {
    if (!element.reportValidity()) return;
    await startAttempt(name, { ...destination, account: account.value.trim() || undefined }, forceLogin);
  }
  const [first, ...others] = providersFor(destination.area).map(({ name }) => name);
  const actions = others.map((name) => button(`Continue with ${name}`, () => start(name), { kind: "primary" }));
  const options = { submit: `Continue with ${first}`, onSubmit: () => start(first), actions };
  const element = form(options, destination.area === "tenant" && field("Account ID", account));
  return element;
}
