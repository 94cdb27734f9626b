// The settings that the router publishes for the console.

import { sendJson } from "./http.js";

/** @typedef {{name: string, issuer: string, client_id: string}} Provider */

/**
 * Loaded before the first page is shown.
 * @type {{s3_url: string, operators: boolean, providers: Provider[]}}
 */
export const config = { s3_url: "", operators: false, providers: [] };

export async function loadConfig() {
  Object.assign(config, await sendJson("/api/config"));
}
