import boto3, json, logging, os, sys

sqs = boto3.client("sqs", endpoint_url=os.environ["QUEUES"])
url = sqs.get_queue_url(QueueName=sys.argv[1])["QueueUrl"]
while True:
    for message in sqs.receive_message(QueueUrl=url, WaitTimeSeconds=20).get("Messages", []):
        handle = {"QueueUrl": url, "ReceiptHandle": message["ReceiptHandle"]}
        try:
            event = json.loads(message["Body"])
            print(event["type"], event["data"]["id"], flush=True)  # your work goes here
        except Exception:
            logging.exception("message %s failed", message["MessageId"])
            sqs.change_message_visibility(**handle, VisibilityTimeout=0)  # give it back
        else:
            sqs.delete_message(**handle)  # acknowledge
