// The part of the console that the user wants to open after signing in.

import { config } from "../lib/config.js";
import { href, navigate } from "../lib/navigation.js";

/** @import { Area } from "../lib/session.js" */
/** @typedef {{area: Area, next?: string, account?: string}} Destination */

const HOME = { tenant: "#/buckets", operator: "#/operator/fleet" };

/**
 * @param {URLSearchParams} query
 * @returns {Destination}
 */
export function readDestination(query) {
  const area = config.operators && query.get("area") === "operator" ? "operator" : "tenant";
  return { area, next: query.get("next") ?? undefined, account: query.get("account") ?? undefined };
}

/** @param {Destination} destination */
export function signInAddress(destination) {
  return href(["sign-in"], destination);
}

/**
 * Returns `next` if it is a page of the destination's area, and otherwise the area's first page.
 * @param {Destination} destination
 */
export function landingAddress({ area, next = "" }) {
  const isPage = /^#\/(?!sign-in)[a-z]/.test(next);
  return isPage && next.startsWith("#/operator/") === (area === "operator") ? next : HOME[area];
}

/** @param {Destination} destination */
export function proceed(destination) {
  navigate(landingAddress(destination), { replace: true });
}

/**
 * Removes credentials from the address bar and from the tab's history, without rendering the page again.
 * @param {Destination} destination
 */
export function cleanAddress(destination) {
  history.replaceState(null, "", `/${signInAddress(destination)}`);
}
