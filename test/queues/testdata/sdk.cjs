// Takes a batch through a queue. The SDK verifies the digests of the bodies.
const assert = require("node:assert");
const { SQS, QueueDoesNotExist } = require("@aws-sdk/client-sqs");

(async () => {
  const sqs = new SQS({}), QueueName = process.argv[2];
  await assert.rejects(sqs.getQueueUrl({ QueueName }), QueueDoesNotExist);
  const { QueueUrl } = await sqs.createQueue({ QueueName });
  const MessageAttributes = { blob: { DataType: "Binary", BinaryValue: new Uint8Array([0, 255]) } };
  await sqs.sendMessageBatch({ QueueUrl, Entries: [{ Id: "a", MessageBody: "😀\r\n", MessageAttributes }] });
  const [m] = (await sqs.receiveMessage({ QueueUrl, MessageAttributeNames: ["All"], WaitTimeSeconds: 20 })).Messages;
  assert.deepEqual([m.Body, m.MessageAttributes], ["😀\r\n", MessageAttributes]);
  await sqs.changeMessageVisibility({ QueueUrl, ReceiptHandle: m.ReceiptHandle, VisibilityTimeout: 60 });
  await sqs.deleteMessage({ QueueUrl, ReceiptHandle: m.ReceiptHandle });
})();
