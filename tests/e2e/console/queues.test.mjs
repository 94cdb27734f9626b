import assert from "node:assert/strict";
import { checkPage, fleet, follow, journey, MARKUP, press, see, setUp, signIn, submit } from "./support/console.mjs";

setUp();

journey("dead letters are counted and returned to their source", async (page) => {
  const root = await fleet.account();
  await signIn(page, root, "queues");
  await see(page, "No queues yet");
  await root.sqs.createQueue({ QueueName: "failed" });
  await press(page, "Create queue");
  await page.getByLabel("Name", { exact: true }).fill("thumbnails");
  await page.getByLabel("Dead-letter queue").fill("failed");
  await page.getByLabel("Receives before").fill("1");
  await submit(page, "Create");
  await press(page, "Send message");
  await page.getByLabel("Body").fill(MARKUP);
  await submit(page, "Send");
  await see(page.getByRole("group", { name: "Waiting" }), /^1$/);

  const { QueueUrl } = await root.sqs.getQueueUrl({ QueueName: "thumbnails" });
  const receive = async () => (await root.sqs.receiveMessage({ QueueUrl, VisibilityTimeout: 0 })).Messages?.[0]?.Body;
  assert.equal(await receive(), MARKUP);
  assert.equal(await receive(), undefined);
  await follow(page, "Queues");
  await page.getByRole("row", { name: "thumbnails 0 0 0 1 in failed" }).waitFor();
  await checkPage(page, "queues");

  await follow(page, "in failed");
  await press(page, "Show up to 10");
  await see(page, MARKUP);
  await checkPage(page, "queue");
  await press(page, "Return to source");
  await submit(page, "Return messages");
  await see(page, "1 message (completed)");
  assert.equal(await receive(), MARKUP);
});

journey("purging and deleting a queue require its name", async (page) => {
  const root = await fleet.account();
  const { QueueUrl } = await root.sqs.createQueue({ QueueName: "jobs" });
  await root.sqs.sendMessage({ QueueUrl, MessageBody: "work" });
  const attributes = async () => (await root.sqs.getQueueAttributes({ QueueUrl, AttributeNames: ["All"] })).Attributes;
  await signIn(page, root, "queues/jobs");
  await press(page, "Purge");
  await page.getByLabel("to confirm").fill("job");
  await press(page, "Purge queue");
  await see(page, "exactly to continue");
  assert.equal((await attributes()).ApproximateNumberOfMessages, "1");
  await page.getByLabel("to confirm").fill("jobs");
  await submit(page, "Purge queue");
  assert.equal((await attributes()).ApproximateNumberOfMessages, "0");
  await press(page, "Delete");
  await page.getByLabel("to confirm").fill("jobs");
  await submit(page, "Delete queue");
  await see(page, "No queues yet");
});

journey.variant("a queue that cannot be read has no depth", async (page) => {
  const root = await fleet.account();
  await root.sqs.createQueue({ QueueName: "jobs" });
  await signIn(
    page,
    await root.user("analyst", { Effect: "Allow", Action: "sqs:ListQueues", Resource: "*" }),
    "queues",
  );
  await see(page, /Why: .*no statement allows it/);
  assert.deepEqual((await page.getByRole("cell").allInnerTexts()).slice(1), ["", "", "", "Unknown"]);
});
