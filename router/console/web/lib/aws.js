// Calls the tenant APIs: S3, IAM, STS, SNS, SQS and KMS.

import { config } from "./config.js";
import { ApiError } from "./errors.js";
import { base64, hex, sha256 } from "./hash.js";
import { encode, pause, queryString, send, withQuery } from "./http.js";
import { expire, requireSession, session } from "./session.js";
import { signHeaders, signQuery, UNSIGNED } from "./sigv4.js";
import { parseXml } from "./xml.js";

/** @import { Params } from "./http.js" */
/** @import { Credentials } from "./sigv4.js" */
/**
 * @typedef {object} CallOptions
 * @property {AbortSignal} [signal]
 * @property {Credentials | null} [credentials] Replaces the session's credentials. `null` sends no signature.
 */
/**
 * @typedef {object} Message
 * @property {string} [method]
 * @property {Params} [query]
 * @property {Record<string, string>} [headers] With lower-case names.
 * @property {string | Blob | Uint8Array<ArrayBuffer>} [body] A string gets a checksum; other bodies need their own.
 */
/** @typedef {CallOptions & Message & {bucket?: string, key?: string}} S3Request */

/** The server forwards requests with this host, whatever the console's address is. */
const HOST = "console.invalid";
const ATTEMPTS_MAX = 5;
const THROTTLED = ["SlowDown", "Throttling", "ThrottlingException", "RequestThrottled"];
const SESSION_ENDED = /^(ExpiredToken|InvalidToken$|InvalidAccessKeyId|InvalidClientTokenId|UnrecognizedClient)/;
const VERSIONS = { iam: "2010-05-08", sts: "2011-06-15", sns: "2010-03-31" };
const JSON_PROTOCOLS = { sqs: ["AmazonSQS", "1.0"], kms: ["TrentService", "1.1"] };
/** @type {Record<number, string[]>} */
const BODILESS_ERRORS = {
  403: ["AccessDenied", "You do not have permission for this request."],
  404: ["NotFound", "The bucket or object does not exist."],
};

/**
 * The encoded path of a bucket or object, which is also the format of `x-amz-copy-source`.
 * @param {string} [bucket]
 * @param {string} [key]
 */
export function s3Path(bucket = "", key) {
  // Without this check, deleting an object would become deleting its bucket.
  if (key === "") throw new Error("The object key is empty.");
  return ["", bucket, ...(key?.split("/") ?? [])].map(encode).join("/");
}

/** @param {S3Request} request */
export function s3({ bucket, key, ...request }) {
  const { body, query } = request;
  // In CompleteMultipartUpload, the header would describe the object instead of the request.
  const checksum = typeof body === "string" && !query?.uploadId && { "x-amz-checksum-sha256": base64(sha256(body)) };
  return call("s3", s3Path(bucket, key), { ...request, headers: { ...checksum, ...request.headers } });
}

/** @param {S3Request} request */
export async function s3Xml(request) {
  const root = parseXml(await (await s3(request)).text());
  // A long copy reports its failure after status 200.
  if (root.name === "Error") throw new ApiError(500, root.text("Code"), root.text("Message"));
  return root;
}

/**
 * Calls an action of the query protocol and returns its result element.
 * @param {keyof typeof VERSIONS} service
 * @param {string} action
 * @param {Params} [params]
 * @param {CallOptions} [options]
 */
export async function queryApi(service, action, params, options) {
  const body = queryString({ Action: action, Version: VERSIONS[service], ...params });
  const headers = { "content-type": "application/x-www-form-urlencoded" };
  const root = parseXml(await (await call(service, "/", { method: "POST", headers, body, ...options })).text());
  return root.find(`${action}Result`) ?? root;
}

/**
 * @template T
 * @param {keyof typeof JSON_PROTOCOLS} service
 * @param {string} action
 * @param {object} [input]
 * @param {CallOptions} [options]
 * @returns {Promise<T>}
 */
export async function jsonApi(service, action, input = {}, options) {
  const [target, version] = JSON_PROTOCOLS[service];
  const headers = { "content-type": `application/x-amz-json-${version}`, "x-amz-target": `${target}.${action}` };
  const response = await call(service, "/", { method: "POST", headers, body: JSON.stringify(input), ...options });
  return JSON.parse((await response.text()) || "{}");
}

/**
 * The URLs of the account's cell endpoint. The server learns the account from the signed call.
 * @param {AbortSignal} signal
 * @returns {Promise<string[]>}
 */
export async function cellEndpoints(signal) {
  const body = queryString({ Action: "GetCallerIdentity", Version: VERSIONS.sts });
  const headers = { "content-type": "application/x-www-form-urlencoded" };
  return (await call("sts", "/", { method: "POST", headers, body, signal }, "/api/endpoints")).json();
}

/**
 * Returns a presigned URL at the S3 endpoint.
 * @param {{bucket: string, key: string, query?: Params, seconds?: number, credentials?: Credentials}} object
 */
export function presign({ bucket, key, query = {}, seconds = 900, credentials = requireSession("tenant") }) {
  const { origin, host } = new URL(config.s3_url);
  const path = s3Path(bucket, key);
  if (key === "." || key === "..") throw new Error(`A browser cannot request the key "${key}". Use an S3 client.`);
  // Browsers would resolve `.` and `..` between literal slashes.
  const sent = /\/\.\.?(\/|$)/.test(path) ? `${s3Path(bucket)}/${encode(key)}` : path;
  return `${origin}${sent}?${signQuery({ host, path, query, seconds }, credentials)}`;
}

/**
 * Retries only throttled requests, which the server has not executed.
 * @param {string} service
 * @param {string} path
 * @param {CallOptions & Message} request
 */
async function call(service, path, request, route = "/api/s3") {
  const { method = "GET", query = {}, headers = {}, body, signal, credentials } = request;
  const signer = credentials === undefined ? requireSession("tenant") : credentials;
  const payloadHash = typeof body === "object" ? UNSIGNED : hex(sha256(body ?? ""));
  const toSign = { ...headers, host: HOST, "x-explain-denial": "true" };
  for (let attempt = 1; ; attempt++) {
    const sent = signer ? signHeaders({ service, method, path, query, headers: toSign, payloadHash }, signer) : headers;
    const init = { method, body, signal, headers: { ...sent, "x-console-target": withQuery(path, query) } };
    const response = await send(route, init);
    if (response.ok) return response;
    const error = await readError(response);
    if (signer && signer.accessKeyId === session("tenant")?.accessKeyId) {
      if (SESSION_ENDED.test(error.code)) throw expire("tenant");
      // A HEAD response has no error code, so another call must find out whether the session has ended.
      const isUnclear = method === "HEAD" && [400, 403].includes(error.status) && !error.explanation;
      if (isUnclear) await queryApi("sts", "GetCallerIdentity", {}, { signal });
    }
    const isThrottled = THROTTLED.includes(error.code) || (method === "HEAD" && error.status === 503);
    if (!isThrottled || attempt === ATTEMPTS_MAX) throw error;
    await pause(150 * 2 ** attempt * (1 + Math.random()));
  }
}

/** @param {Response} response */
async function readError(response) {
  const { status, headers } = response;
  const text = await response.text();
  let [code, message] = BODILESS_ERRORS[status] ?? [`Http${status}`, `The server returned status ${status}.`];
  if (text.startsWith("{")) {
    const error = JSON.parse(text);
    code = error.__type?.replace(/.*#/, "") ?? error.code ?? code;
    message = error.message ?? error.Message ?? message;
  } else if (text.includes("</Error>")) {
    const root = parseXml(text);
    const error = root.find("Error") ?? root;
    [code, message] = [error.text("Code"), error.text("Message")];
  }
  return new ApiError(status, code, message, decodeURIComponent(headers.get("x-denial-reason") ?? "") || undefined);
}
