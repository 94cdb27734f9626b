// Consumes the queue whose URL is the argument. The first attempt at one message fails, and a batch needs a heartbeat.
const assert = require("node:assert/strict");
const { once } = require("node:events");
const { SQS, QueueDoesNotExist } = require("@aws-sdk/client-sqs");
const { Consumer } = require("sqs-consumer");

const sqs = new SQS();
const QueueUrl = process.argv[2];
const MessageAttributes = { city: { DataType: "String", StringValue: "Tromsø" } };

// Sends messages, and runs a consumer until it has deleted them all. The SDK verifies the checksum of each body.
async function consume(bodies, options) {
  const Entries = bodies.map((MessageBody, n) => ({ Id: `m${n}`, MessageBody, MessageAttributes }));
  assert.equal((await sqs.sendMessageBatch({ QueueUrl, Entries })).Successful.length, bodies.length);
  const consumer = Consumer.create({ sqs, queueUrl: QueueUrl, waitTimeSeconds: 1, messageAttributeNames: ["All"], attributeNames: ["All"], ...options });
  const processed = [];
  consumer.on("message_processed", (message) => {
    if (processed.push(message) === bodies.length) consumer.stop();
  });
  consumer.start();
  // This rejects if the consumer reports a failed request.
  await once(consumer, "stopped");
  assert.deepEqual(processed.map((message) => message.Body).sort(), bodies.toSorted());
  for (const message of processed) assert.equal(message.MessageAttributes.city.StringValue, "Tromsø");
  return processed;
}

async function main() {
  await assert.rejects(sqs.getQueueUrl({ QueueName: "missing" }), QueueDoesNotExist);

  const [retried] = await consume(["fails once"], {
    terminateVisibilityTimeout: true,
    async handleMessage(message) {
      if (message.Attributes.ApproximateReceiveCount === "1") throw new Error("the first attempt fails");
      return message;
    },
  });
  assert.equal(retried.Attributes.ApproximateReceiveCount, "2");

  const heartbeat = Promise.withResolvers();
  sqs.middlewareStack.add((next, context) => async (request) => {
    const response = await next(request);
    if (context.commandName === "ChangeMessageVisibilityBatchCommand") heartbeat.resolve(response.output);
    return response;
  });
  await consume(["a <b> & \"c\"", "line\r\nbreak", "\u{1F600}"], {
    batchSize: 10,
    visibilityTimeout: 600,
    heartbeatInterval: 1,
    handleMessageBatch: (messages) => heartbeat.promise.then(() => messages),
  });
  assert.deepEqual((await heartbeat.promise).Failed ?? [], []);
  console.log("consumed");
}

main();
