// Calls the control plane's API with the operator's session.

import { hasCode } from "./errors.js";
import { sendJson, withQuery } from "./http.js";
import { expire, requireSession } from "./session.js";

/**
 * @typedef {object} Options
 * @property {import("./http.js").Params} [query]
 * @property {unknown} [body]
 * @property {string} [idempotencyKey]
 * @property {AbortSignal} [signal]
 */

/**
 * @template T
 * @param {string} method
 * @param {string} path For example `/v1/cells`.
 * @param {Options} [options]
 * @returns {Promise<T>}
 */
export async function controlPlane(method, path, { query, body, idempotencyKey, signal } = {}) {
  const headers = {
    authorization: `Bearer ${requireSession("operator").token}`,
    ...(body !== undefined && { "content-type": "application/json" }),
    ...(idempotencyKey && { "idempotency-key": idempotencyKey }),
  };
  try {
    const init = { method, headers, body: JSON.stringify(body), signal };
    return await sendJson(withQuery(`/api/operator${path}`, query), init);
  } catch (error) {
    throw hasCode(error, "unauthorized") ? expire("operator") : error;
  }
}
