// AWS Signature Version 4.

import { hex, hmac, sha256 } from "./hash.js";
import { now, queryString } from "./http.js";

/** @import { Params } from "./http.js" */
/** @typedef {{accessKeyId: string, secretAccessKey: string, sessionToken?: string}} Credentials */
/**
 * @typedef {object} Signable
 * @property {string} service
 * @property {string} method
 * @property {string} path Already percent-encoded.
 * @property {Params} query
 * @property {Record<string, string>} headers With lower-case names, including `host`.
 * @property {string} payloadHash
 */

const ALGORITHM = "AWS4-HMAC-SHA256";
/** Bulkhead accepts any region in a signature. */
const REGION = "us-east-1";
export const UNSIGNED = "UNSIGNED-PAYLOAD";

const timestamp = () => new Date(now()).toISOString().replace(/[-:]|\.\d+/g, "");
/** @type {(time: string, service: string) => string[]} */
const scope = (time, service) => [time.slice(0, 8), REGION, service, "aws4_request"];

/**
 * Returns the request's headers together with those that authenticate it.
 * @param {Signable} request
 * @param {Credentials} credentials
 * @returns {Record<string, string>}
 */
export function signHeaders(request, { accessKeyId, secretAccessKey, sessionToken }) {
  const time = timestamp();
  const headers = {
    ...request.headers,
    "x-amz-date": time,
    ...(request.service === "s3" && { "x-amz-content-sha256": request.payloadHash }),
    ...(sessionToken && { "x-amz-security-token": sessionToken }),
  };
  // Browsers send each character of a header as one byte.
  const keyIdBytes = String.fromCharCode(...new TextEncoder().encode(accessKeyId));
  const parts = [
    `Credential=${[keyIdBytes, ...scope(time, request.service)].join("/")}`,
    `SignedHeaders=${Object.keys(headers).sort().join(";")}`,
    `Signature=${signature({ ...request, headers }, time, secretAccessKey)}`,
  ];
  return { ...headers, authorization: `${ALGORITHM} ${parts.join(", ")}` };
}

/**
 * Returns the query string of a presigned GET.
 * @param {{host: string, path: string, query: Params, seconds: number}} link
 * @param {Credentials} credentials
 */
export function signQuery({ host, path, query, seconds }, { accessKeyId, secretAccessKey, sessionToken }) {
  const time = timestamp();
  const signed = {
    ...query,
    "X-Amz-Algorithm": ALGORITHM,
    "X-Amz-Credential": [accessKeyId, ...scope(time, "s3")].join("/"),
    "X-Amz-Date": time,
    "X-Amz-Expires": seconds,
    "X-Amz-Security-Token": sessionToken,
    "X-Amz-SignedHeaders": "host",
  };
  const request = { service: "s3", method: "GET", path, query: signed, headers: { host }, payloadHash: UNSIGNED };
  return `${queryString(signed)}&X-Amz-Signature=${signature(request, time, secretAccessKey)}`;
}

/**
 * @param {Signable} request
 * @param {string} time
 * @param {string} secret
 */
function signature({ service, method, path, query, headers, payloadHash }, time, secret) {
  const names = Object.keys(headers).sort();
  const lines = names.map((name) => `${name}:${headers[name].replace(/[ \t]+/g, " ").replace(/^ | $/g, "")}`);
  const canonical = [method, path, queryString(query), ...lines, "", names.join(";"), payloadHash].join("\n");
  // Browsers send each character of a header as one byte.
  const digest = sha256(Uint8Array.from(canonical, (character) => character.charCodeAt(0)));
  const [date, ...rest] = scope(time, service);
  const key = rest.reduce(hmac, hmac(`AWS4${secret}`, date));
  return hex(hmac(key, [ALGORITHM, time, [date, ...rest].join("/"), hex(digest)].join("\n")));
}
