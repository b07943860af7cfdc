# shellcheck shell=bash disable=SC2016
# What a new user does between the production checklist and the rehearsal of a restore: a producer, Slack, a queue, a delay and
# the rotation of a token. start_test.go defines copy_shared and responds, and replaces the addresses.

penstock token new shop --allow producer:orders --write shop.token --add shared/tokens.yaml
penstock token new packer --access-key --allow worker:packing --write shared/keys/packer.secret \
  --secret-ref '${file:/etc/penstock/keys/packer.secret}' --add shared/tokens.yaml
printf T000/B000/XXXX > shared/secrets/slack
copy_shared
responds 200 shop.token

mkdir channels
cat > channels/orders.yaml <<'END'
channels:
  - name: orders
    semantics: at-least-once
    order: none
    emitters:
      - name: slack
        kind: webhook
        filter: data.cents >= 1000
        transform: '{"text": "Large order " + string(data.order)}'
        webhook: {url: "https://hooks.slack.com/services/${file:/etc/penstock/secrets/slack}", mode: plain}
      - name: packing
        kind: queue
      - name: reminder
        kind: webhook
        delay: 1m          # up to 720h; deliver_at takes the time from the event instead
        transform: '{"text": "Has order " + string(data.order) + " shipped?"}'
        webhook: {url: "https://hooks.slack.com/services/${file:/etc/penstock/secrets/slack}", mode: plain}
END
penstock channel apply -f channels
penstock channel diff -f channels

cat > shop.py <<'END'
import os, ssl, sys
from penstock import Event, Producer

nodes = os.environ["PENSTOCK_ADDR"].split(",")
tls = ssl.create_default_context(cafile="tls/ca.pem")
token = open(sys.argv[1]).read().strip()
with Producer(nodes, "orders", "/shop", token=token, tls=tls) as shop:
    receipt = shop.send(Event("order.paid", {"order": int(sys.argv[2]), "cents": 1200}), timeout=30)
    print("committed at", receipt.position)
END
python3 shop.py shop.token 17

cat > packer.py <<'END'
import boto3, json

sqs = boto3.client("sqs", endpoint_url="https://10.0.0.1:7075", region_name="us-east-1", verify="tls/ca.pem")
url = sqs.get_queue_url(QueueName="packing")["QueueUrl"]
for message in sqs.receive_message(QueueUrl=url, WaitTimeSeconds=20).get("Messages", []):
    print("packing", json.loads(message["Body"])["data"])
    sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])
END
key_id=$(penstock token list --file shared/tokens.yaml | awk '$1 == "packer" {print $2}')
AWS_ACCESS_KEY_ID=$key_id AWS_SECRET_ACCESS_KEY=$(cat shared/keys/packer.secret) python3 packer.py
penstock ledger

penstock token rotate shop --write shop-new.token --file shared/tokens.yaml
copy_shared
responds 200 shop-new.token
python3 shop.py shop-new.token 18
penstock token list

old=$(penstock token list --file shared/tokens.yaml | awk '$1 == "shop" && !n++ {print $2}') &&
  penstock token revoke shop --id "${old:?}" --file shared/tokens.yaml
copy_shared
responds 401 shop.token
