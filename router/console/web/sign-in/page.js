// The sign-in page. It also receives sign-in links and the responses of identity providers.

import { config } from "../lib/config.js";
import { notice } from "../ui/states.js";
import { handleCallback } from "./callback.js";
import { readDestination } from "./destination.js";
import { signInForms } from "./forms.js";
import { frame, pendingStep } from "./frame.js";
import { openLink } from "./link.js";

/** @param {import("../lib/navigation.js").Route} route */
export default function signInPage({ query }) {
  if (location.pathname === "/callback") return frame(pendingStep(handleCallback()));
  const destination = readDestination(query);
  const link = query.get("session");
  if (link !== null) return frame(pendingStep(openLink(link, destination)));
  const isUnavailable = query.get("area") === "operator" && !config.operators;
  const message = [
    query.has("expired") && notice("warn", "Your session has expired. Sign in again to continue where you left off."),
    isUnavailable && notice("info", "The operator pages are not available from your network."),
  ];
  return frame(signInForms(destination, { message }));
}
