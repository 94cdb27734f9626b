// Reads and replaces the configurations of a bucket. Only a successful read provides the function that saves.

import { s3 } from "../../lib/aws.js";
import { unlessAbsent } from "../../lib/errors.js";
import { parseXml, toXml, Xml } from "../../lib/xml.js";
import { requireUnchanged } from "../editing/change.js";

/** @import { XmlFields } from "../../lib/xml.js" */
/** @typedef {{bucket: string, signal?: AbortSignal}} Scope */
/** @typedef {Awaited<ReturnType<typeof readSetting>>} Setting */

const TRANSITION_MINIMUM = "x-amz-transition-default-minimum-object-size";

/** The root element of each subresource, and the error code that means that the bucket does not have it. */
const SUBRESOURCES = {
  cors: ["CORSConfiguration", "NoSuchCORSConfiguration"],
  deduplication: ["DeduplicationConfiguration"],
  encryption: ["ServerSideEncryptionConfiguration"],
  lifecycle: ["LifecycleConfiguration", "NoSuchLifecycleConfiguration"],
  notification: ["NotificationConfiguration"],
  "object-lock": ["ObjectLockConfiguration", "ObjectLockConfigurationNotFoundError"],
  policy: ["", "NoSuchBucketPolicy"],
  policyStatus: ["PolicyStatus", "NoSuchBucketPolicy"],
  publicAccessBlock: ["PublicAccessBlockConfiguration", "NoSuchPublicAccessBlockConfiguration"],
  replication: ["ReplicationConfiguration", "ReplicationConfigurationNotFoundError"],
  versioning: ["VersioningConfiguration"],
};

/**
 * @param {Scope} scope
 * @param {keyof typeof SUBRESOURCES} name
 */
export async function readSetting({ bucket, signal }, name) {
  const [root, ...absent] = SUBRESOURCES[name];
  const request = { bucket, query: { [name]: "" } };
  /** @param {AbortSignal} [signal] */
  async function read(signal) {
    const response = await unlessAbsent(s3({ ...request, signal }), ...absent);
    return {
      text: await response?.text(),
      minimum: response?.headers.get(TRANSITION_MINIMUM),
      paused: response?.headers.get("x-bulkhead-paused-rules"),
    };
  }
  const loaded = await read(signal);
  const xml = root && loaded.text !== undefined ? parseXml(loaded.text) : new Xml(root);
  if (xml.name !== root) throw new Error("The server does not support this setting yet.");
  const check = async () => requireUnchanged(loaded, await read());
  /**
   * @param {XmlFields | string | null} change The elements to replace, a whole document, or `null` to delete it.
   * @param {Record<string, string>} [extraHeaders]
   */
  async function save(change, extraHeaders) {
    await check();
    if (change === null) return s3({ ...request, method: "DELETE" });
    const body = typeof change === "string" ? change : toXml(root, edited(xml, change));
    const headers = { ...extraHeaders, ...(loaded.minimum && { [TRANSITION_MINIMUM]: loaded.minimum }) };
    return s3({ ...request, method: "PUT", body, headers });
  }
  return { text: loaded.text ?? "", paused: loaded.paused, xml, check, save };
}

/**
 * Returns a copy of an element with some children replaced or, by `undefined`, removed. All others are kept.
 * @param {Xml | undefined} element
 * @param {XmlFields} changes
 */
export function edited(element, changes, name = element?.name ?? "Element") {
  const kept = element?.children.map((child) => [child.name, element.all(child.name)]) ?? [];
  return parseXml(toXml(name, { ...Object.fromEntries(kept), ...changes }));
}

/** @param {Xml | undefined} element */
export function isEnabled(element) {
  return element?.text("Status") === "Enabled";
}

/** @param {boolean} enabled */
export function status(enabled) {
  return { Status: enabled ? "Enabled" : "Disabled" };
}
