// The properties and metadata of an object. Metadata is read-only, because S3 can change it only by writing a new
// object, which would lose the locks, the ACL and the encryption context.

import { h } from "../../lib/dom.js";
import { bytes, count, dateTime } from "../../lib/format.js";
import { codeBlock } from "../../ui/buttons.js";
import { card, facts } from "../../ui/layout.js";
import { storedHeaders } from "./read.js";

/** @import { Head } from "./read.js" */

/** @type {Record<string, string>} */
const LABELS = {
  AES256: "Account key (SSE-S3)",
  "aws:kms": "KMS key (SSE-KMS)",
  STANDARD_IA: "Standard, infrequent access",
  ONEZONE_IA: "One zone, infrequent access",
  GLACIER_IR: "Glacier, instant retrieval",
};

/** @param {string} name */
function label(name) {
  return LABELS[name] ?? name[0] + name.slice(1).toLowerCase().replaceAll("_", " ");
}

/**
 * @param {import("./address.js").Address} address
 * @param {Head} head
 */
export function detailsCard({ bucket, key }, { headers, size, modified, type, etag, version }) {
  /** @param {string} name */
  const header = (name) => headers.get(`x-amz-${name}`) ?? undefined;
  const kmsKey = header("server-side-encryption-aws-kms-key-id");
  const replication = header("replication-status");
  const expiry = header("expiration")?.match(/expiry-date="(.*?)"/)?.[1];
  const details = facts({
    Size: size < 1024 ? bytes(size) : `${bytes(size)} (${count(size, "byte")})`,
    Type: type,
    Modified: dateTime(modified),
    Expires: expiry && `${dateTime(expiry)}, by a lifecycle rule`,
    "Storage class": label(header("storage-class") ?? "STANDARD"),
    Encryption: label(header("server-side-encryption") ?? "NONE"),
    "KMS key": kmsKey && h("code", {}, kmsKey),
    Replication: replication && label(replication),
    "Redirects to": header("website-redirect-location"),
    ETag: h("code", {}, etag.replaceAll('"', "")),
    Version: version && h("code", {}, version),
  });
  return card({ title: "Details" }, details, codeBlock(`s3://${bucket}/${key}`, "S3 URI"));
}

/** @param {Head} head */
export function metadataCard(head) {
  const stored = storedHeaders(head).filter(([name]) => name !== "content-type");
  const values = Object.fromEntries(stored.map(([name, value]) => [name, decodeHeader(value)]));
  const none = h("p", { class: "muted" }, "This file was uploaded without metadata.");
  return card({ title: "Metadata" }, stored.length > 0 ? facts(values) : none);
}

/**
 * Text that is not ASCII arrives either as raw UTF-8 or encoded as in RFC 2047.
 * @param {string} value
 */
function decodeHeader(value) {
  const encoded = /^=\?UTF-8\?B\?([A-Za-z\d+/]+={0,2})\?=$/.exec(value)?.[1];
  const raw = encoded && encoded.length % 4 === 0 ? atob(encoded) : value;
  return new TextDecoder().decode(Uint8Array.from(raw, (character) => character.charCodeAt(0)));
}
