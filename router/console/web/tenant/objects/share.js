// Creates share links. They are signed with credentials for one object, which outlive the session.

import { presign, queryApi } from "../../lib/aws.js";
import { fill, h } from "../../lib/dom.js";
import { dateTime, duration, relativeTime } from "../../lib/format.js";
import { now } from "../../lib/http.js";
import { requireSession } from "../../lib/session.js";
import { codeBlock } from "../../ui/buttons.js";
import { dialog } from "../../ui/dialog.js";
import { field, form, select } from "../../ui/forms.js";
import { facts } from "../../ui/layout.js";
import { notice } from "../../ui/states.js";
import { fileName, locate } from "./address.js";

/** @import { Address } from "./address.js" */

const DAY = 86_400;
const LIFETIMES = [900, 3600, DAY / 2, DAY, 3 * DAY, 7 * DAY];

/** @param {Address} address */
export function shareDialog(address) {
  /** @type {[string, string][]} */
  const choices = LIFETIMES.map((seconds) => [String(seconds), duration(seconds)]);
  const lifetime = select(choices, String(DAY));
  async function onSubmit() {
    const link = await createLink(address, Number(lifetime.value));
    fill(content, describeLink(address, link)).querySelector("button")?.focus();
  }
  const question = form({ submit: "Create link", onSubmit }, field("Valid for", lifetime));
  const content = h("div", { class: "stack share-link" }, question);
  const effect = "Anyone who has the link can download this file. The link keeps working after you sign out.";
  dialog({ title: `Share ${fileName(address.key)}` }, h("p", {}, effect), content);
}

/**
 * @param {Address} address
 * @param {number} seconds
 */
async function createLink(address, seconds) {
  const object = locate(address);
  const requested = now() + seconds * 1000;
  const params = { Bucket: object.bucket, Key: object.key, VersionId: address.version, DurationSeconds: seconds };
  const result = await queryApi("sts", "GetShareCredentials", params);
  const credentials = {
    accessKeyId: result.text("Credentials/AccessKeyId"),
    secretAccessKey: result.text("Credentials/SecretAccessKey"),
    sessionToken: result.text("Credentials/SessionToken"),
  };
  const expires = Date.parse(result.text("Credentials/Expiration"));
  return { url: presign({ ...object, seconds, credentials }), expires, isShortened: expires < requested - 60_000 };
}

/**
 * @param {Address} address
 * @param {Awaited<ReturnType<typeof createLink>>} link
 */
function describeLink({ version, at }, { url, expires, isShortened }) {
  const isLocal = /^(localhost|127\.[\d.]+|\[::1\])$/.test(new URL(url).hostname);
  const revocation = requireSession("tenant").arn.includes(":assumed-role/")
    ? "Remove your role's permission to read the file."
    : "Deactivate or delete the access key that you signed in with. This ends all of its links.";
  let opens = version ? "This version only" : "The current file, including later changes";
  if (at !== undefined) opens = `The file as of ${dateTime(at)}, while the undo log covers that time`;
  const expiry = h("time", { datetime: new Date(expires).toISOString() }, dateTime(expires));
  return [
    codeBlock(url, "Share link"),
    facts({ Expires: [expiry, ` (${relativeTime(expires)})`], Opens: opens, "To end it early": revocation }),
    isShortened && notice("warn", "The link expires sooner than you chose, because your own access expires then."),
    isLocal && notice("info", "The S3 endpoint has a local address, so the link works only on this computer."),
  ];
}
