// Lists the resources that forms offer. Only the first page is read, because other names can be typed.

import { jsonApi, queryApi, s3Xml } from "../../lib/aws.js";

/** @import { Choice } from "./controls.js" */

/** @param {string} arn */
export function shortName(arn) {
  return arn.replace(/.*[:/]/, "");
}

/** @type {(arn: string) => Choice} */
const named = (arn) => [arn, shortName(arn)];

export async function bucketChoices() {
  return (await s3Xml({})).texts("Buckets/Bucket/Name").map(named);
}

/**
 * @param {"Users" | "Groups" | "Roles" | "Policies"} kind
 * @param {string} [value] The element that identifies each one.
 */
export async function iamChoices(kind, value = "Arn") {
  return (await queryApi("iam", `List${kind}`, { MaxItems: 1000 })).texts(`${kind}/member/${value}`).map(named);
}

/** The ARNs of an account's queues differ only in the name, so one lookup is enough. */
export async function queueChoices() {
  /** @type {{QueueUrls?: string[]}} */
  const { QueueUrls = [] } = await jsonApi("sqs", "ListQueues");
  if (QueueUrls.length === 0) return [];
  const request = { QueueUrl: QueueUrls[0], AttributeNames: ["QueueArn"] };
  /** @type {{Attributes: {QueueArn: string}}} */
  const { Attributes } = await jsonApi("sqs", "GetQueueAttributes", request);
  return QueueUrls.map((url) => named(Attributes.QueueArn.replace(/[^:]+$/, shortName(url))));
}

export async function topicChoices() {
  return (await queryApi("sns", "ListTopics")).texts("Topics/member/TopicArn").map(named);
}

/** @returns {Promise<Choice[]>} */
export async function keyChoices() {
  /** @type {{Keys: {KeyId: string, KeyArn: string}[]}} */
  const { Keys } = await jsonApi("kms", "ListKeys", { Limit: 1000 });
  /** @type {{Aliases: {AliasName: string, TargetKeyId: string}[]}} */
  const { Aliases } = await jsonApi("kms", "ListAliases", { Limit: 1000 });
  const aliases = new Map(Aliases.map((alias) => [alias.TargetKeyId, alias.AliasName]));
  return Keys.map(({ KeyId, KeyArn }) => [KeyArn, aliases.get(KeyId) ?? KeyId]);
}
