# worker.sh WORKER: the example worker fails on a row, which has its id under "after". A fixed worker gets the replay.
set -euo pipefail
port=${PENSTOCK_ADDR#*:}
export PENSTOCK_SECRET_GITHUB=a-secret-of-the-webhook PENSTOCK_SECRET_DB=a-password
export QUEUES=http://127.0.0.1:$((port + 5)) AWS_DEFAULT_REGION=us-east-1 AWS_ACCESS_KEY_ID=any AWS_SECRET_ACCESS_KEY=any
await() { until penstock ledger tasks -o json | grep "\"$1\": *$2" >/dev/null; do sleep 0.2; done; }

psql -q -v ON_ERROR_STOP=1 <<END
CREATE USER reader REPLICATION PASSWORD '$PENSTOCK_SECRET_DB';
CREATE TABLE jobs (id int PRIMARY KEY);
INSERT INTO jobs VALUES (0), (42);
GRANT SELECT ON jobs TO reader;
CREATE PUBLICATION jobs FOR TABLE jobs;
END
penstock dev --nodes 1 --port-base "$port" --data data >penstock.log 2>&1 &
penstock health --ready --wait 1m
cat >tasks.yaml <<END
channels:
  - name: tasks
    semantics: at-least-once
    order: none
    inbound: {scheme: github, secrets: ["\${env:PENSTOCK_SECRET_GITHUB}"]}
    sources:
      - name: rows
        plugin:
          name: postgres
          config:
            url: postgres://reader@$PGHOST:$PGPORT/$PGDATABASE
            password: \${env:PENSTOCK_SECRET_DB}
            publication: jobs
            slot: jobs
            snapshot: true
    emitters:
      - {name: jobs, kind: queue, filter: "has(data.after) ? data.after.id > 0 : data.id > 0"}
END
penstock channel apply -f tasks.yaml
for id in 0 7; do
	body="{\"id\":$id}"
	mac=$(printf %s "$body" | openssl dgst -sha256 -hmac "$PENSTOCK_SECRET_GITHUB" | sed 's/.* //')
	curl -fsS "http://$PENSTOCK_ADDR/v1/channels/tasks/inbound" -d "$body" -H 'Content-Type: application/json' \
		-H "X-Hub-Signature-256: sha256=$mac" -H "X-GitHub-Delivery: $id" -H 'X-GitHub-Event: push'
done

/usr/bin/python3 "$1" jobs >worker.log 2>&1 &
await dead 1
await delivered 1
kill $!
grep 'push 7' worker.log
position=$(curl -fsS "http://$PENSTOCK_ADDR/v1/dlq" | /usr/bin/python3 -c 'import json, sys; print(json.load(sys.stdin)["dead_letters"][0]["position"])')
curl -fsS "http://$PENSTOCK_ADDR/console/event?channel=tasks&position=$position" | grep -oE 'Received by [^<]*|Given back' | paste - - | tee story
[ "$(grep -c 'Received by anonymous@127.0.0.1.Given back' story)" = 5 ]

sed 's/\["id"\]/["after"]["id"]/' "$1" >fixed.py
/usr/bin/python3 fixed.py jobs >worker.log 2>&1 &
penstock dlq replay tasks/jobs --wait --yes
await delivered 3
await filtered 2
grep '^postgres.* 42' worker.log
curl -fsS "http://$PENSTOCK_ADDR/console/emitter?channel=tasks&name=jobs" | grep -o '0 waiting, 0 leased, 0 delayed'
penstock ledger tasks
