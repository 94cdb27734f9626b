// The list of queues, with their depth and dead letters.

import { jsonApi } from "../../lib/aws.js";
import { h } from "../../lib/dom.js";
import { number } from "../../lib/format.js";
import { href, navigate } from "../../lib/navigation.js";
import { button } from "../../ui/buttons.js";
import { formDialog } from "../../ui/dialog.js";
import { field, input } from "../../ui/forms.js";
import { icon } from "../../ui/icons.js";
import { badge, card, page, row } from "../../ui/layout.js";
import { empty, errorBox } from "../../ui/states.js";
import { pagedTable } from "../../ui/table.js";
import { queueName, queueUrl, readQueue } from "./api.js";

/** @import { Queue } from "./api.js" */
/** @typedef {{url: string, queue?: Queue, deadLetters?: Queue, error?: unknown}} Row */

/** Each row takes up to two requests, which count against the account's rate limit. */
const PAGE_SIZE = 20;

/** @type {import("../../ui/table.js").Column<Row>[]} */
const COLUMNS = [
  { title: "Name", kind: "text", cell: ({ url, error }) => [queueLink(url), error !== undefined && errorBox(error)] },
  { title: "Waiting", kind: "number", cell: ({ queue }) => queue && number(queue.waiting) },
  { title: "In flight", kind: "number", optional: true, cell: ({ queue }) => queue && number(queue.inFlight) },
  { title: "Delayed", kind: "number", optional: true, cell: ({ queue }) => queue && number(queue.delayed) },
  { title: "Dead letters", cell: deadLetterCell },
];

/** @param {import("../../lib/navigation.js").Route} route */
export default function queues({ signal }) {
  const text = "A queue holds bucket events, or messages from your applications, until a worker processes them.";
  const none = empty({ icon: "queue", title: "No queues yet", text });
  const list = pagedTable((cursor) => readPage(cursor, signal), { label: "Queues", columns: COLUMNS, empty: none });
  const actions = [
    button("Refresh", list.reload, { icon: "refresh" }),
    button("Create queue", createQueue, { icon: "plus", kind: "primary" }),
  ];
  return page({ title: "Queues", description: "Message queues that work with SQS clients.", actions }, card({}, list));
}

/**
 * @param {string | undefined} cursor
 * @param {AbortSignal} signal
 */
async function readPage(cursor, signal) {
  /** @type {{QueueUrls?: string[], NextToken?: string}} */
  const listed = await jsonApi("sqs", "ListQueues", { MaxResults: PAGE_SIZE, NextToken: cursor }, { signal });
  const rows = (listed.QueueUrls ?? []).map(async (url) => {
    /** @type {Row} */
    const entry = { url };
    try {
      entry.queue = await readQueue(url, signal);
      if (entry.queue.deadLetters) entry.deadLetters = await readQueue(entry.queue.deadLetters.url, signal);
    } catch (error) {
      entry.error = error;
    }
    return entry;
  });
  return { rows: await Promise.all(rows), next: listed.NextToken };
}

/** @param {string} url */
function queueLink(url) {
  return h("a", { class: "named", href: href(["queues", queueName(url)]) }, icon("queue"), queueName(url));
}

/** @param {Row} entry */
function deadLetterCell({ deadLetters, error }) {
  if (!deadLetters) return h("span", { class: "muted" }, error ? "Unknown" : "Not configured");
  const total = deadLetters.waiting + deadLetters.inFlight + deadLetters.delayed;
  const link = h("a", { href: href(["queues", deadLetters.name]) }, `in ${deadLetters.name}`);
  return row(badge(number(total), total > 0 ? "bad" : "good"), link);
}

function createQueue() {
  const name = input({ required: true, maxlength: 80 });
  const target = input();
  const receives = input({ type: "number", required: true, min: 1, max: 1000, value: 5 });
  async function onSubmit() {
    /** @type {Record<string, string>} */
    const attributes = {};
    if (target.value) {
      const { arn } = await readQueue(await queueUrl(target.value));
      attributes.RedrivePolicy = JSON.stringify({ deadLetterTargetArn: arn, maxReceiveCount: receives.valueAsNumber });
    }
    await jsonApi("sqs", "CreateQueue", { QueueName: name.value, Attributes: attributes });
    navigate(href(["queues", name.value]));
  }
  formDialog(
    { title: "Create a queue", submit: "Create", onSubmit },
    field("Name", name, "Letters, digits, hyphens and underscores."),
    field("Dead-letter queue (optional)", target, "An existing queue for messages that workers fail to process."),
    field("Receives before a message is moved there", receives),
  );
}
