// Exchanges access keys, operator tokens and ID tokens for sessions. Stores nothing.

import { queryApi } from "../lib/aws.js";
import { hasCode } from "../lib/errors.js";
import { sendJson } from "../lib/http.js";
import { decodeJson } from "./base64url.js";

/** @import { OperatorSession, TenantSession } from "../lib/session.js" */
/** @import { Person } from "./oidc.js" */
/** @typedef {{name: string, arn: string, seconds: number}} Role */

const SESSION_SECONDS = 8 * 3600;
const UNSIGNED = { credentials: null };

/**
 * The secret only signs the request, and never leaves the browser.
 * @param {{accessKeyId: string, secretAccessKey: string}} credentials
 */
export async function sessionForKey(credentials) {
  /** @param {string} action */
  const request = (action) => queryApi("sts", action, { DurationSeconds: SESSION_SECONDS }, { credentials });
  const result = await request("GetSignInSession").catch((error) => {
    // The account's cell is not upgraded yet. The older kind of session cannot use IAM.
    if (hasCode(error, "InvalidAction", "NotImplemented")) return request("GetSessionToken");
    if (hasCode(error, "SignatureDoesNotMatch")) throw new Error("The secret access key is incorrect.");
    if (hasCode(error, "InvalidClientTokenId", "InvalidAccessKeyId")) {
      throw new Error("The access key does not exist, is disabled or has expired.");
    }
    throw error;
  });
  return verifyTenant(readCredentials(result));
}

/**
 * Lists the roles of an account whose trust policies accept the person.
 * @param {string} account
 * @param {Person} person
 * @returns {Promise<Role[]>}
 */
export async function listRoles(account, person) {
  const result = await queryApi(
    "sts",
    "ListRolesForWebIdentity",
    { AccountId: account, ...webIdentity(person) },
    UNSIGNED,
  );
  return result
    .all("Roles/member")
    .map((role) => ({
      name: role.text("RoleName"),
      arn: role.text("Arn"),
      seconds: Math.min(SESSION_SECONDS, Number(role.text("MaxSessionDuration"))),
    }));
}

/**
 * @param {Role} role
 * @param {Person} person
 */
export async function sessionForRole(role, person) {
  const params = { RoleArn: role.arn, DurationSeconds: role.seconds, ...webIdentity(person) };
  return verifyTenant(readCredentials(await queryApi("sts", "AssumeRoleWithWebIdentity", params, UNSIGNED)));
}

/**
 * STS restricts the characters and the length of a session name.
 * @param {Person} person
 */
function webIdentity({ idToken, name }) {
  const allowed = name.replace(/[^\w+=,.@-]/gu, "-");
  return { WebIdentityToken: idToken, RoleSessionName: allowed.slice(0, 64).padEnd(2, "-") };
}

/** @param {import("../lib/xml.js").Xml} result */
function readCredentials(result) {
  return {
    accessKeyId: result.text("Credentials/AccessKeyId"),
    secretAccessKey: result.text("Credentials/SecretAccessKey"),
    sessionToken: result.text("Credentials/SessionToken"),
    expires: Date.parse(result.text("Credentials/Expiration")),
  };
}

/**
 * Asks the server whose credentials these are.
 * @param {Omit<TenantSession, "account" | "arn">} credentials
 * @returns {Promise<TenantSession>}
 */
export async function verifyTenant({ accessKeyId, secretAccessKey, sessionToken, expires }) {
  if (!sessionToken || !Number.isFinite(expires)) throw new Error("Only temporary credentials can be used.");
  const credentials = { accessKeyId, secretAccessKey, sessionToken };
  const identity = await queryApi("sts", "GetCallerIdentity", {}, { credentials });
  return { ...credentials, expires, account: identity.text("Account"), arn: identity.text("Arn") };
}

/** @param {string} token */
export function sessionForToken(token) {
  return createOperatorSession({}, { authorization: `Bearer ${token}` }).catch((error) => {
    throw hasCode(error, "unauthorized") ? new Error("The token is incorrect or has been revoked.") : error;
  });
}

/**
 * @param {{id_token?: string}} body
 * @param {Record<string, string>} [headers]
 * @returns {Promise<OperatorSession>}
 */
export function createOperatorSession(body, headers) {
  return sendJson("/api/operator/v1/sessions", {
    method: "POST",
    headers: { "content-type": "application/json", ...headers },
    body: JSON.stringify(body),
  });
}

/**
 * Reads the identity from a session token, once the control plane has accepted the token's signature.
 * @param {string} token
 * @returns {Promise<OperatorSession>}
 */
export async function verifyOperator(token) {
  const payload = /^session:([\w-]+)\.[\w-]+$/.exec(token)?.[1];
  if (!payload) throw new Error("Only temporary credentials can be used.");
  await sendJson("/api/operator/v1/status", { headers: { authorization: `Bearer ${token}` } });
  const { name, role, expires } = /** @type {OperatorSession} */ (decodeJson(payload, "The session"));
  return { token, name, role, expires };
}
