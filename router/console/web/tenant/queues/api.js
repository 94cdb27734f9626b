// Reads queues through the SQS API.

import { jsonApi } from "../../lib/aws.js";

const EXTENSIONS = ["BulkheadDroppedMessages", "BulkheadExpiredMessages"];

/** @typedef {Awaited<ReturnType<typeof readQueue>>} Queue */

/** @param {string} urlOrArn */
export function queueName(urlOrArn) {
  return urlOrArn.replace(/.*[:/]/, "");
}

/**
 * @param {string} name
 * @param {AbortSignal} [signal]
 */
export async function queueUrl(name, signal) {
  /** @type {{QueueUrl: string}} */
  const { QueueUrl } = await jsonApi("sqs", "GetQueueUrl", { QueueName: name }, { signal });
  return QueueUrl;
}

/**
 * @param {string} url
 * @param {AbortSignal} [signal]
 */
export async function readQueue(url, signal) {
  const input = { QueueUrl: url, AttributeNames: ["All", ...EXTENSIONS] };
  /** @type {{Attributes: Record<string, string>}} */
  const { Attributes: attributes } = await jsonApi("sqs", "GetQueueAttributes", input, { signal });
  /** @type {{deadLetterTargetArn: string, maxReceiveCount: number | string} | null} */
  const redrive = JSON.parse(attributes.RedrivePolicy || "null");
  return {
    url,
    name: queueName(url),
    arn: attributes.QueueArn,
    waiting: Number(attributes.ApproximateNumberOfMessages),
    inFlight: Number(attributes.ApproximateNumberOfMessagesNotVisible),
    delayed: Number(attributes.ApproximateNumberOfMessagesDelayed),
    dropped: Number(attributes.BulkheadDroppedMessages),
    expired: Number(attributes.BulkheadExpiredMessages),
    retentionSeconds: Number(attributes.MessageRetentionPeriod),
    visibilitySeconds: Number(attributes.VisibilityTimeout),
    deadLetters: redrive && {
      url: url.replace(/[^/]*$/, queueName(redrive.deadLetterTargetArn)),
      afterReceives: Number(redrive.maxReceiveCount),
    },
  };
}
