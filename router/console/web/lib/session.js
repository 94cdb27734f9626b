// The sessions of this tab. Only temporary credentials are stored, and only until the tab is closed.

import { ApiError } from "./errors.js";
import { now } from "./http.js";

/**
 * @typedef {object} TenantSession
 * @property {string} accessKeyId
 * @property {string} secretAccessKey
 * @property {string} sessionToken
 * @property {number} expires
 * @property {string} account
 * @property {string} arn
 */
/** @typedef {{token: string, name: string, role: string, expires: number}} OperatorSession */
/** @typedef {{tenant: TenantSession, operator: OperatorSession}} Sessions */
/** @typedef {keyof Sessions} Area */

/** @type {Area[]} */
export const AREAS = ["tenant", "operator"];

const otherTabs = new BroadcastChannel("sessions");

/**
 * @template {Area} A
 * @param {A} area
 * @returns {Sessions[A] | null}
 */
export function session(area) {
  return JSON.parse(sessionStorage.getItem(area) ?? "null");
}

/**
 * Returns the session, or sends the user to the sign-in page and throws.
 * @template {Area} A
 * @param {A} area
 */
export function requireSession(area) {
  const current = session(area);
  if (!current || current.expires <= now()) throw expire(area);
  return current;
}

/**
 * @template {Area} A
 * @param {A} area
 * @param {Sessions[A]} value
 */
export function saveSession(area, value) {
  sessionStorage.setItem(area, JSON.stringify(value));
}

/**
 * Forgets a session that is no longer valid, and returns the error to throw.
 * @param {Area} area
 */
export function expire(area) {
  sessionStorage.removeItem(area);
  dispatchEvent(new Event("sessionexpired"));
  return new ApiError(401, "SessionExpired", "Your session has expired. Sign in again.");
}

export function signOut() {
  otherTabs.postMessage({ signOut: true });
  leave();
}

/** Reloading also stops uploads and removes the user's data from memory. */
function leave() {
  sessionStorage.clear();
  dispatchEvent(new Event("sessionexpired"));
  history.replaceState(null, "", "/");
  location.reload();
}

/**
 * Lets a new tab use the sessions of the open tabs, and signs all tabs out together.
 * @param {() => void} onReceived
 */
export function shareSessions(onReceived) {
  const isSignedIn = () => AREAS.some(session);
  const ownId = Math.random();
  otherTabs.onmessage = ({ data }) => {
    if (data.signOut) {
      leave();
    } else if (data.from && isSignedIn()) {
      otherTabs.postMessage({ to: data.from, tenant: session("tenant"), operator: session("operator") });
    } else if (data.to === ownId && !isSignedIn()) {
      for (const area of AREAS) if (data[area]) saveSession(area, data[area]);
      onReceived();
    }
  };
  const isSigningIn = location.pathname !== "/" || location.hash.startsWith("#/sign-in");
  if (!isSignedIn() && !isSigningIn) otherTabs.postMessage({ from: ownId });
}
