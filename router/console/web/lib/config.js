// The settings that the router publishes for the console.

import { sendJson } from "./http.js";

/** @typedef {{name: string, issuer: string, client_id: string, only?: string}} Provider */

/**
 * Loaded before the first page is shown.
 * @type {{s3_url: string, operators: boolean, providers: Provider[]}}
 */
export const config = { s3_url: "", operators: false, providers: [] };

/** @param {import("./session.js").Area} area */
export function providersFor(area) {
  return config.providers.filter(({ only = area }) => only === area);
}

export async function loadConfig() {
  Object.assign(config, await sendJson("/api/config"));
}
