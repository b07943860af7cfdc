# cli.sh AWS QUEUE takes one message through a queue.
set -euo pipefail
aws=$1
sqs() { AWS_PAGER= "$aws" --endpoint-url "$AWS_ENDPOINT_URL" --output text sqs "$@"; }
url=$(sqs create-queue --queue-name "$2")
sqs send-message --queue-url "$url" --message-body hello
read -r body handle < <(sqs receive-message --queue-url "$url" --query 'Messages[0].[Body,ReceiptHandle]')
[ "$body" = hello ]
sqs delete-message --queue-url "$url" --receipt-handle "$handle"
