#!/usr/bin/env bash
# Sends a table's existing rows and a later change to a bucket, exactly once, and then removes what it has created in
# PostgreSQL. docs/guides/connectors/README.md says how to set up connectors for production.
#
# You need penstock, penstock-connect and psql on your PATH, superuser access to a PostgreSQL server with
# wal_level = logical, and an access key that can list, read and write a bucket. Run it in an empty directory:
#
#   export PGHOST=127.0.0.1 PGPORT=5432 PGDATABASE=shop PGUSER=postgres PGPASSWORD=...
#   export S3_ENDPOINT=https://s3.eu-west-1.amazonaws.com S3_REGION=eu-west-1 S3_BUCKET=acme-lake
#   export S3_KEY_ID=... PENSTOCK_SECRET_S3=...    # the access key and its secret
#   ./postgres-to-s3.sh
#
# For a self-hosted store such as versitygw, the endpoint can start with http://, and the region is usually us-east-1.
# If the script hangs, press Ctrl-C and look for the error in penstock.log.
set -euo pipefail
: "${PGHOST:?}" "${PGPORT:?}" "${PGDATABASE:?}" "${S3_ENDPOINT:?}" "${S3_REGION:?}" "${S3_BUCKET:?}" "${S3_KEY_ID:?}" "${PENSTOCK_SECRET_S3:?}"

# Talk only to the node that this script starts, whichever cluster your shell is set up for.
port=${NODE_PORT:-7170}
export PENSTOCK_ADDR=127.0.0.1:$port
unset PENSTOCK_CA PENSTOCK_CERT PENSTOCK_KEY PENSTOCK_EXPECT_CLUSTER PENSTOCK_TOKEN PENSTOCK_TOKEN_FILE

await_delivered() {
  until penstock ledger try-orders -o json | grep "\"delivered\": *$1"; do sleep 1; done
}

# A forgotten replication slot makes PostgreSQL keep its WAL forever, so this also runs after a failure or Ctrl-C.
clean_up() {
  kill "$node" || true
  wait "$node" || true
  psql -q -c "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = 'penstock_try'" \
    -c "DROP PUBLICATION penstock_try; DROP TABLE try_orders; DROP USER penstock_try" >/dev/null
}

# 1. Create a replication user, a table with two rows, and a publication.
PENSTOCK_SECRET_DB=$(penstock secret new)
export PENSTOCK_SECRET_DB
psql -v ON_ERROR_STOP=1 <<END
BEGIN;
CREATE USER penstock_try REPLICATION PASSWORD '$PENSTOCK_SECRET_DB';
CREATE TABLE try_orders (id int PRIMARY KEY, item text, price numeric);
INSERT INTO try_orders VALUES (1, 'tea', 4.50), (2, 'pot', 12);
GRANT SELECT ON try_orders TO penstock_try;
CREATE PUBLICATION penstock_try FOR TABLE try_orders;
COMMIT;
END

# 2. Start a node, which inherits both secrets from the environment.
penstock dev --nodes 1 --data data --port-base "$port" >penstock.log 2>&1 &
node=$!
trap clean_up EXIT
penstock health --ready --wait 1m

# 3. Write a channel with a PostgreSQL source and an S3 emitter, test both connections, and apply it.
cat >orders.yaml <<END
channels:
  - name: try-orders
    semantics: exactly-once
    order: none
    sources:
      - name: shop
        plugin:
          name: postgres
          config:
            url: postgres://penstock_try@$PGHOST:$PGPORT/$PGDATABASE
            password: \${env:PENSTOCK_SECRET_DB}
            publication: penstock_try
            slot: penstock_try
            snapshot: true
    emitters:
      - name: lake
        kind: plugin
        batch: {linger: 1s}
        plugin:
          name: s3
          config:
            endpoint: $S3_ENDPOINT
            path_style: true
            region: $S3_REGION
            bucket: $S3_BUCKET
            prefix: orders/
            access_key_id: "$S3_KEY_ID"
            secret_access_key: \${env:PENSTOCK_SECRET_S3}
END
penstock connector check -f orders.yaml
penstock channel apply -f orders.yaml
await_delivered 2

# 4. Change a row. The bucket then holds three lines of JSON: one for each original row and one for the update.
psql -c "UPDATE try_orders SET price = 5 WHERE id = 1"
await_delivered 3
penstock tail try-orders

# 5. Delete the channel, which drops its replication slot.
penstock channel delete try-orders --yes
until [ "$(psql -Atc "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'penstock_try'")" = 0 ]; do sleep 1; done

echo "List the objects with: aws s3 ls --endpoint-url $S3_ENDPOINT s3://$S3_BUCKET/orders/"
