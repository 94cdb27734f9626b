// Requests to the console's server, and the server's clock.

import { ApiError } from "./errors.js";

/** @typedef {Record<string, string | number | boolean | null | undefined>} Params */

let clockOffset = 0;

/** The server's time in milliseconds. Signatures and expiry use it, because the user's clock may be wrong. */
export function now() {
  return Date.now() + clockOffset;
}

/**
 * @param {string} url
 * @param {RequestInit} [init]
 */
export async function send(url, init = {}) {
  try {
    const response = await fetch(url, { cache: "no-store", redirect: "error", ...init });
    // The header is rounded to seconds and arrives late, so small differences are noise.
    const date = Date.parse(response.headers.get("date") ?? "");
    if (Math.abs(date - now()) > 3000) clockOffset = date - Date.now();
    return response;
  } catch (error) {
    if (init.signal?.aborted) throw error;
    const message = "No response arrived from the server. If you were making a change, it may have been applied.";
    throw Object.assign(new ApiError(0, "NetworkError", message), { cause: error });
  }
}

/**
 * Sends a request to a JSON API of the console or the control plane.
 * @template T
 * @param {string} url
 * @param {RequestInit} [init]
 * @returns {Promise<T>}
 */
export async function sendJson(url, init) {
  const response = await send(url, init);
  const text = await response.text();
  if (response.ok) return JSON.parse(text || "null");
  const { code, message } = JSON.parse(text.startsWith("{") ? text : "{}");
  throw new ApiError(response.status, code ?? "unknown", message ?? `The server returned status ${response.status}.`);
}

/**
 * Percent-encodes every character that RFC 3986 reserves.
 * @param {string} text
 */
export function encode(text) {
  return encodeURIComponent(text).replace(/[!'()*]/g, (c) => `%${c.charCodeAt(0).toString(16).toUpperCase()}`);
}

/**
 * Encodes the parameters that have a value, sorted by name as signatures require.
 * @param {Params} params
 */
export function queryString(params) {
  return Object.entries(params)
    .filter(([, value]) => value !== undefined && value !== null)
    .map(([name, value]) => [encode(name), encode(String(value))])
    .sort(([a], [b]) => (a < b ? -1 : 1))
    .map((pair) => pair.join("="))
    .join("&");
}

/**
 * @param {string} path
 * @param {Params} [params]
 */
export function withQuery(path, params = {}) {
  const query = queryString(params);
  return query ? `${path}?${query}` : path;
}

/** @param {number} milliseconds */
export function pause(milliseconds) {
  return new Promise((resolve) => setTimeout(resolve, milliseconds));
}
