# Settings shared by the three nodes of docker-compose.yml. Per-node settings (node.id, node.advertise) come
# from PENSTOCK_SECTION_KEY variables. `penstock config example` explains every key.
node:
  data_dir: /var/lib/penstock
  http: 0.0.0.0:7070
  raft: 0.0.0.0:7071
  gossip: 0.0.0.0:7072
  sqs: 0.0.0.0:7075
  # For HTTP and SQS only, which docker-compose.yml publishes on loopback. Remove this line together with "http: off" below.
  insecure_plaintext: true

cluster:
  name: compose
  seeds: ["n1:7072", "n2:7072", "n3:7072"]
  gossip_keys: ["${file:/etc/penstock/tls/gossip.key}"]  # authenticates the nodes; made by make-tokens.sh

tls:
  cert: /etc/penstock/tls/node.pem
  key: /etc/penstock/tls/node.key
  ca: /etc/penstock/tls/ca.pem
  http: off
  raft: require
  gossip: require

auth:
  tokens: ${file:/etc/penstock/tokens.yaml}  # hashes and roles, made by make-tokens.sh; SIGHUP reads it again

dead_letter:
  directory: /var/lib/penstock-dlq

drain: 30s                           # docker-compose.yml waits 40s before it kills a node
