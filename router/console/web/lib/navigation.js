// Addresses of pages. They are in the URL's fragment, so the server needs no list of them.

import { encode, withQuery } from "./http.js";

/**
 * @typedef {object} Route
 * @property {Record<string, string>} params The variable segments of the path.
 * @property {URLSearchParams} query
 * @property {AbortSignal} signal Aborted when the user leaves the page.
 */

/**
 * @param {string[]} segments
 * @param {import("./http.js").Params} [query]
 */
export function href(segments, query) {
  return withQuery(`#/${segments.map(encode).join("/")}`, query);
}

/**
 * @param {string} address The result of `href`.
 * @param {{replace?: boolean}} [options]
 */
export function navigate(address, { replace = false } = {}) {
  const url = `/#${address.replace(/^#/, "")}`;
  if (replace) history.replaceState(null, "", url);
  else history.pushState(null, "", url);
  refresh();
}

/** Renders the current page again. */
export function refresh() {
  dispatchEvent(new Event("hashchange"));
}
