// The OpenID Connect code flow with PKCE. The ID token is kept only in memory, and the servers verify its signature.

import { randomHex, sha256 } from "../lib/hash.js";
import { encode, sendJson } from "../lib/http.js";
import { base64url, decodeJson } from "./base64url.js";

/** @import { Destination } from "./destination.js" */
/** @typedef {{idToken: string, name: string, claims: Record<string, unknown>}} Person */
/**
 * @typedef {object} Attempt A sign-in that is waiting for the provider's response.
 * @property {import("../lib/config.js").Provider} provider
 * @property {Destination} destination
 * @property {string} state
 * @property {string} nonce
 * @property {string} verifier
 */

const STORAGE_KEY = "sign-in-attempt";
const REDIRECT_URI = `${location.origin}/callback`;

/**
 * Sends the browser to the provider.
 * @param {string} name The provider's name.
 * @param {Destination} destination
 * @param {boolean} forceLogin Asks the provider not to reuse its own session.
 */
export async function startAttempt(name, destination, forceLogin) {
  /** @type {{issuer: string, client_id: string, authorization_endpoint: string, scopes: string[]}} */
  const { issuer, client_id, authorization_endpoint, scopes } = await sendJson(`/api/sso/${encode(name)}`);
  const [state, nonce, verifier] = [randomHex(), randomHex(), randomHex()];
  /** @type {Attempt} */
  const attempt = { provider: { name, issuer, client_id }, destination, state, nonce, verifier };
  const params = {
    response_type: "code",
    client_id,
    redirect_uri: REDIRECT_URI,
    // The console never renews a session, so it does not request a refresh token.
    scope: scopes.filter((scope) => scope !== "offline_access").join(" "),
    state,
    nonce,
    code_challenge: base64url(sha256(verifier)),
    code_challenge_method: "S256",
    ...(forceLogin && { prompt: "login" }),
  };
  const url = new URL(authorization_endpoint);
  for (const [key, value] of Object.entries(params)) url.searchParams.set(key, value);
  sessionStorage.setItem(STORAGE_KEY, JSON.stringify(attempt));
  location.assign(url);
}

/**
 * Returns this tab's attempt and removes it, so that it can be completed only once.
 * @returns {Attempt | null}
 */
export function takeAttempt() {
  const stored = sessionStorage.getItem(STORAGE_KEY);
  sessionStorage.removeItem(STORAGE_KEY);
  return JSON.parse(stored ?? "null");
}

/**
 * Checks the provider's response, and exchanges its code for an ID token.
 * @param {Attempt | null} attempt
 * @param {URLSearchParams} response
 * @returns {Promise<Person>}
 */
export async function finishAttempt(attempt, response) {
  if (!attempt || response.get("state") !== attempt.state) {
    throw new Error("This sign-in was not started in this tab, or has already been used. Sign in again.");
  }
  const { name, issuer, client_id } = attempt.provider;
  // RFC 9207: a code must not be sent to any provider but the one that issued it.
  if (response.has("iss") && response.get("iss") !== issuer) {
    throw new Error(`The response did not come from ${name}. Sign in again.`);
  }
  const code = response.get("code");
  if (!code) {
    const reason = response.get("error_description") ?? response.get("error") ?? "no reason was given";
    const advice = response.get("error") === "invalid_scope" ? " (ask an operator to correct its scopes)" : "";
    throw new Error(`${name} did not sign you in: ${reason}${advice}`);
  }
  /** @type {{id_token: string}} */
  const { id_token: idToken } = await sendJson(`/api/sso/${encode(name)}/token`, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({ code, code_verifier: attempt.verifier, redirect_uri: REDIRECT_URI }),
  });
  /** @type {Person["claims"]} */
  const claims = decodeJson(idToken.split(".")[1], "The ID token");
  if (claims.nonce !== attempt.nonce || claims.iss !== issuer || ![claims.aud].flat().includes(client_id)) {
    throw new Error("The ID token was issued for a different sign-in. Sign in again.");
  }
  const email = String(claims.email_verified) === "true" && claims.email;
  return { idToken, claims, name: String(email || claims.preferred_username || claims.sub) };
}
