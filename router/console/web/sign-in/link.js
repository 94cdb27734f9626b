// Opens a link that contains sessions, such as the one that `bulkhead dev up` prints.
//
// Anyone can make a link to their own account and trick a user into uploading files there. The user therefore confirms
// the identity that the server reports, unless the console is on loopback and the tab has no session.

import { config } from "../lib/config.js";
import { h } from "../lib/dom.js";
import { refresh } from "../lib/navigation.js";
import { AREAS, saveSession, session } from "../lib/session.js";
import { button } from "../ui/buttons.js";
import { form } from "../ui/forms.js";
import { card, facts } from "../ui/layout.js";
import { errorBox, notice } from "../ui/states.js";
import { decodeJson } from "./base64url.js";
import { verifyOperator, verifyTenant } from "./credentials.js";
import { cleanAddress, proceed } from "./destination.js";
import { signInForms } from "./forms.js";
import { step } from "./frame.js";

/** @import { Area, Sessions } from "../lib/session.js" */

const LOOPBACK = /^(localhost|127(\.\d+){3}|\[::1\])$/;

/**
 * Signs the user in, or returns the next step.
 * @param {string} encoded
 * @param {import("./destination.js").Destination} destination
 */
export async function openLink(encoded, destination) {
  cleanAddress(destination);
  const { tenant, operator, problems } = await verifyLink(encoded);
  if (!tenant && !operator) return signInForms(destination, { message: problems });

  function accept() {
    if (tenant) saveSession("tenant", tenant);
    if (operator) saveSession("operator", operator);
    const onlyArea = tenant ? "tenant" : "operator";
    proceed(tenant && operator ? destination : { ...destination, area: onlyArea });
  }
  const isSignedIn = AREAS.some(session);
  if (LOOPBACK.test(location.hostname) && !isSignedIn && problems.length === 0) return accept();

  const identity = facts({
    Account: tenant?.account,
    Identity: tenant?.arn.split(":").slice(5).join(":"),
    Operator: operator && `${operator.name} (role: ${operator.role})`,
  });
  const replacesSession = (tenant && session("tenant")) || (operator && session("operator"));
  const cancel = () => (isSignedIn ? proceed({ area: session("tenant") ? "tenant" : "operator" }) : refresh());
  return step(
    "Sign in with this link?",
    "Continue only if you recognise this identity. The owner of an account can read the files that you upload to it.",
    card({}, identity),
    problems,
    replacesSession && notice("warn", "This replaces your current session."),
    form({ submit: "Continue", onSubmit: accept, actions: button("Cancel", cancel) }),
  );
}

/**
 * Verifies each session separately, so that the tenant's can be used while the control plane is down.
 * @param {string} encoded
 * @returns {Promise<Partial<Sessions> & {problems: HTMLElement[]}>}
 */
async function verifyLink(encoded) {
  /** @type {Partial<Sessions>} */
  let link;
  try {
    link = decodeJson(encoded, "The sign-in link");
  } catch (error) {
    return { problems: [errorBox(error)] };
  }
  if (!config.operators) delete link.operator;
  const problems = link.tenant || link.operator ? [] : [notice("bad", "The link has no session for this console.")];
  /** @type {(area: Area) => (error: Error) => undefined} */
  const report = (area) => (error) => {
    const title = h("strong", {}, `The link's ${area} session cannot be used`);
    problems.push(notice("bad", title, h("p", { class: "sentence" }, error.message)));
  };
  const [tenant, operator] = await Promise.all([
    link.tenant ? verifyTenant(link.tenant).catch(report("tenant")) : undefined,
    link.operator ? verifyOperator(link.operator.token).catch(report("operator")) : undefined,
  ]);
  return { tenant, operator, problems };
}
