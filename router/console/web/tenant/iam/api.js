// Calls and listings of IAM.

import { queryApi } from "../../lib/aws.js";
import { requireSession } from "../../lib/session.js";

/** @import { Params } from "../../lib/http.js" */
/** @typedef {{kind: "User" | "Group" | "Role", name: string}} Identity */

/**
 * @param {string} action
 * @param {Params} [params]
 * @param {AbortSignal} [signal]
 */
export function iam(action, params, signal) {
  return queryApi("iam", action, params, { signal });
}

/**
 * Reads a whole listing. IAM's quotas keep each one within a page of the maximum size.
 * @param {string} action
 * @param {string} element
 * @param {Params} [params]
 * @param {AbortSignal} [signal]
 */
export async function list(action, element, params, signal) {
  const result = await iam(action, { ...params, MaxItems: 1000 }, signal);
  if (result.text("IsTruncated") === "true") throw new Error(`${action} returned too many entries. Use aws-cli.`);
  return result.all(`${element}/member`);
}

/** @param {Identity} identity */
export function nameParam({ kind, name }) {
  return { [`${kind}Name`]: name };
}

/**
 * @param {Identity} identity
 * @param {AbortSignal} [signal]
 */
export async function attachedArns(identity, signal) {
  const policies = await list(`ListAttached${identity.kind}Policies`, "AttachedPolicies", nameParam(identity), signal);
  return policies.map((policy) => policy.text("PolicyArn"));
}

/**
 * @param {Identity} identity
 * @param {AbortSignal} [signal]
 */
export async function inlineNames(identity, signal) {
  const names = await list(`List${identity.kind}Policies`, "PolicyNames", nameParam(identity), signal);
  return names.map((name) => name.value);
}

/**
 * Lists the groups of a user, or the users of a group.
 * @param {Identity} identity
 * @param {AbortSignal} [signal]
 */
export async function memberships(identity, signal) {
  const [action, other] = identity.kind === "User" ? ["ListGroupsForUser", "Group"] : ["GetGroup", "User"];
  return (await list(action, `${other}s`, nameParam(identity), signal)).map((entry) => entry.text(`${other}Name`));
}

/**
 * Returns `undefined` for the root user.
 * @returns {Identity | undefined}
 */
export function signedInIdentity() {
  const [type, ...path] = requireSession("tenant").arn.split("/");
  if (type.endsWith(":user")) return { kind: "User", name: path[path.length - 1] };
  return type.endsWith(":assumed-role") ? { kind: "Role", name: path[0] } : undefined;
}
