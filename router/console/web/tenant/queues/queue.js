// One queue: its depth, its messages, and the return of dead letters to their source.

import { jsonApi } from "../../lib/aws.js";
import { config } from "../../lib/config.js";
import { fill, h } from "../../lib/dom.js";
import { count, duration, number } from "../../lib/format.js";
import { href, navigate } from "../../lib/navigation.js";
import { button } from "../../ui/buttons.js";
import { formDialog } from "../../ui/dialog.js";
import { field, textarea } from "../../ui/forms.js";
import { card, facts, page, row, stats, timeAgo } from "../../ui/layout.js";
import { empty, errorBox, load, notice, poll, toast } from "../../ui/states.js";
import { table } from "../../ui/table.js";
import { queueName, queueUrl, readQueue } from "./api.js";

/** @import { Queue } from "./api.js" */
/** @typedef {{Body: string, Attributes: Record<string, string>}} Message */
/** @typedef {{Status: string, ApproximateNumberOfMessagesMoved?: number, FailureReason?: string}} MoveTask */

const BODY_CHARACTERS_SHOWN = 2000;

/** @type {import("../../ui/table.js").Column<Message>[]} */
const MESSAGE_COLUMNS = [
  { title: "Sent", kind: "narrow", cell: ({ Attributes }) => timeAgo(Number(Attributes.SentTimestamp)) },
  {
    title: "Body",
    kind: "text",
    cell: ({ Body }) => h("code", {}, Body.slice(0, BODY_CHARACTERS_SHOWN), Body.length > BODY_CHARACTERS_SHOWN && "…"),
  },
  { title: "Receives", kind: "number", optional: true, cell: ({ Attributes }) => Attributes.ApproximateReceiveCount },
];

/** @param {import("../../lib/navigation.js").Route} route */
export default function queuePage({ params: { queue: name }, signal }) {
  const overview = poll(signal, async (reload) => {
    const queue = await readQueue(await queueUrl(name, signal), signal);
    return [depth(queue), await deadLetterCard(queue, reload, signal).catch(errorBox), details(queue)];
  });
  const actions = [
    button("Purge", () => purge(name, overview.reload), { kind: "danger" }),
    button("Delete", () => remove(name), { kind: "danger" }),
    button("Send message", () => send(name, overview.reload), { kind: "primary" }),
  ];
  return page(
    { title: name, parents: [{ label: "Queues", href: href(["queues"]) }], actions },
    overview,
    messages(name),
  );
}

/** @param {Queue} queue */
function depth(queue) {
  const dropped = `The message quota was exceeded, so this queue has lost ${count(queue.dropped, "event")}.`;
  const figures = stats([
    { label: "Waiting", value: number(queue.waiting), detail: "Ready for a worker" },
    { label: "In flight", value: number(queue.inFlight), detail: "Received, not yet deleted" },
    { label: "Delayed", value: number(queue.delayed), detail: "Not yet visible" },
    { label: "Expired", value: number(queue.expired), detail: "Not processed in time" },
  ]);
  return [queue.dropped > 0 && notice("warn", dropped), figures];
}

/** @param {string} url */
function queueLink(url) {
  return h("a", { href: href(["queues", queueName(url)]) }, queueName(url));
}

/** @param {Queue} queue */
function details({ url, arn, deadLetters, retentionSeconds, visibilitySeconds }) {
  const target = deadLetters && [queueLink(deadLetters.url), `, after ${count(deadLetters.afterReceives, "receive")}`];
  const values = facts({
    URL: h("code", {}, new URL(new URL(url).pathname, config.s3_url).href),
    ARN: h("code", {}, arn),
    "Retention period": duration(retentionSeconds),
    "Visibility timeout": count(visibilitySeconds, "second"),
    "Dead-letter queue": target ?? "Not configured",
  });
  return card({ title: "Details" }, values);
}

/**
 * Returns nothing unless other queues send their dead letters here.
 * @param {Queue} queue
 * @param {() => unknown} reload
 * @param {AbortSignal} signal
 */
async function deadLetterCard(queue, reload, signal) {
  /** @type {{queueUrls?: string[]}} */
  const { queueUrls } = await jsonApi("sqs", "ListDeadLetterSourceQueues", { QueueUrl: queue.url }, { signal });
  if (!queueUrls?.length) return undefined;
  /** @type {{Results?: MoveTask[]}} */
  const { Results: [task] = [] } = await jsonApi("sqs", "ListMessageMoveTasks", { SourceArn: queue.arn }, { signal });
  const onSubmit = () => jsonApi("sqs", "StartMessageMoveTask", { SourceArn: queue.arn }).then(reload);
  const effect = h("p", {}, "Each waiting message returns to the queue that it came from, to be processed again.");
  const start = () => formDialog({ title: "Return dead letters", submit: "Return messages", onSubmit }, effect);
  const disabled = queue.waiting === 0 || task?.Status === "RUNNING";
  const moved = count(task?.ApproximateNumberOfMessagesMoved ?? 0, "message");
  return card(
    { title: "Dead letters", actions: button("Return to source", start, { icon: "restore", disabled }) },
    facts({ From: row(queueUrls.map(queueLink)), "Last return": task && `${moved} (${task.Status.toLowerCase()})` }),
    task?.FailureReason && notice("bad", task.FailureReason),
  );
}

/** @param {string} name */
function messages(name) {
  const list = h("div", { class: "slot" });
  async function receive() {
    const input = { QueueUrl: await queueUrl(name), MaxNumberOfMessages: 10, AttributeNames: ["All"] };
    /** @type {{Messages?: Message[]}} */
    const { Messages = [] } = await jsonApi("sqs", "ReceiveMessage", {
      ...input,
      VisibilityTimeout: 0,
      WaitTimeSeconds: 0,
    });
    const none = empty({ icon: "queue", title: "No messages are waiting" });
    return table(Messages, { label: "Messages", columns: MESSAGE_COLUMNS, empty: none });
  }
  const description = "Showing a message counts as a receive, so it can send the message to the dead-letter queue.";
  const actions = button("Show up to 10", () => fill(list, load(receive)));
  return card({ title: "Messages", description, actions }, list);
}

/**
 * @param {string} name
 * @param {() => unknown} reload
 */
function send(name, reload) {
  const body = textarea("", { required: true });
  async function onSubmit() {
    await jsonApi("sqs", "SendMessage", { QueueUrl: await queueUrl(name), MessageBody: body.value });
    toast("Sent the message.");
    await reload();
  }
  formDialog({ title: `Send a message to ${name}`, submit: "Send", onSubmit }, field("Body", body));
}

/**
 * @param {string} name
 * @param {() => unknown} reload
 */
function purge(name, reload) {
  async function onSubmit() {
    await jsonApi("sqs", "PurgeQueue", { QueueUrl: await queueUrl(name) });
    toast(`Purged ${name}.`);
    await reload();
  }
  const effect = h("p", {}, "All messages in the queue will be deleted. This cannot be undone.");
  formDialog({ title: `Purge ${name}`, submit: "Purge queue", confirmName: name, onSubmit }, effect);
}

/** @param {string} name */
function remove(name) {
  async function onSubmit() {
    await jsonApi("sqs", "DeleteQueue", { QueueUrl: await queueUrl(name) });
    toast(`Deleted ${name}.`);
    navigate(href(["queues"]));
  }
  const effect =
    "The queue and its messages will be deleted, and later events for it will be lost. This cannot be undone.";
  formDialog({ title: `Delete ${name}`, submit: "Delete queue", confirmName: name, onSubmit }, h("p", {}, effect));
}
