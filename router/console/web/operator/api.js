// Typed reads of the control plane's API.

import { controlPlane } from "../lib/control-plane.js";
import { encode } from "../lib/http.js";

/** @import { Responses, Variant } from "./types.js" */

/**
 * @template {keyof Responses} Path
 * @param {Path} path
 * @param {{id?: string | number, query?: import("../lib/http.js").Params, signal?: AbortSignal}} [options]
 * @returns {Promise<Responses[Path]>}
 */
export function get(path, { id, ...options } = {}) {
  return controlPlane("GET", `/v1/${path.replace("{id}", encode(String(id)))}`, options);
}

/**
 * Returns the name of a state, and its reason if it has one.
 * @param {Variant} state
 */
export function variant(state) {
  if (typeof state === "string") return { name: state };
  const [[name, { why }]] = Object.entries(state);
  return { name, why };
}
