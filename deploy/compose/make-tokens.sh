#!/bin/sh
# make-tokens.sh DIR [PENSTOCK]: the secrets of the nodes of docker-compose.yml, made once; what is there is never touched.
#
#   DIR/tokens.yaml      hashes and roles: all that the nodes get of the tokens
#   DIR/gossip.key       what the nodes know each other by: whoever has it can take part as one
#   DIR/tls/             a CA and the nodes' certificates; the containers can read all but ca.key
#   DIR/admin.token      every role: the first day's token, also for the fault harness
#   DIR/producer.token   sends to any channel and reads its offsets, nothing else
#   DIR/viewer.token     sees everything but payloads; Prometheus scrapes with it
#
# tokens.yaml, gossip.key and viewer.token are readable for the containers' users; DIR itself is for its owner alone.
#
# Another one, after which `docker compose kill -s HUP` makes the nodes read it at once:
#
#   penstock token new NAME --allow ROLE --write DIR/NAME.token --add DIR/tokens.yaml
set -eu
dir=$1
penstock=${2:-bin/penstock}
umask 077
mkdir -p "$dir"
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
chmod 0644 "$dir/tokens.yaml.new" "$dir/viewer.token"
mv "$dir/tokens.yaml.new" "$dir/tokens.yaml"
