#!/bin/sh
# make-tokens.sh DIR [PENSTOCK] creates the secrets for docker-compose.yml. It keeps existing ones.
#
#   DIR/tokens.yaml      token hashes and roles, for the nodes
#   DIR/gossip.key       the shared key that authenticates the nodes
#   DIR/tls/             a CA and the nodes' certificates; the containers can read all but ca.key
#   DIR/keys/            the secrets of access keys for queues; worker.secret may send to and work on any queue
#   DIR/admin.token      has every role; for initial setup and the fault harness
#   DIR/producer.token   sends to any channel and reads its offsets, nothing else
#   DIR/viewer.token     sees everything but payloads; Prometheus scrapes with it
#
# The containers' users can read tokens.yaml, gossip.key, keys/ and viewer.token. Only its owner can open DIR.
#
# To add a token, run this command and then `docker compose kill -s HUP`:
#
#   penstock token new NAME --allow ROLE --write DIR/NAME.token --add DIR/tokens.yaml
set -eu
dir=$1
penstock=${2:-bin/penstock}
umask 077
mkdir -p "$dir/keys"
chmod 0755 "$dir/keys"
if [ ! -e "$dir/gossip.key" ]; then
	rm -f "$dir/gossip.key.new"
	"$penstock" cluster keygen --write "$dir/gossip.key.new"
	chmod 0644 "$dir/gossip.key.new"
	mv "$dir/gossip.key.new" "$dir/gossip.key"
fi
if [ ! -e "$dir/tls" ]; then
	rm -rf "$dir/tls.new"
	"$penstock" tls init --dir "$dir/tls.new" --cluster compose --days 3650 n1=n1 n2=n2 n3=n3
	rm "$dir/tls.new/gossip.key" # the nodes use the one above
	chmod 0644 "$dir"/tls.new/*.pem "$dir"/tls.new/n?.key
	mv "$dir/tls.new" "$dir/tls"
fi
[ ! -e "$dir/tokens.yaml" ] || exit 0
rm -f "$dir/tokens.yaml.new"
new() {
	rm -f "$dir/$1.token"
	"$penstock" token new "$@" --write "$dir/$1.token" --add "$dir/tokens.yaml.new"
}
new admin --allow admin --allow operator --allow 'producer:*' --allow 'consumer:*'
new producer --allow 'producer:*'
new viewer --allow viewer
rm -f "$dir/keys/worker.secret"
"$penstock" token new worker --access-key --allow 'worker:*' --allow 'producer:*' --write "$dir/keys/worker.secret" \
	--secret-ref '${file:/etc/penstock/keys/worker.secret}' --add "$dir/tokens.yaml.new"
chmod 0644 "$dir/keys/worker.secret" "$dir/tokens.yaml.new" "$dir/viewer.token"
mv "$dir/tokens.yaml.new" "$dir/tokens.yaml"
