# Three nodes on this machine, with `make up` and `make down`, or by hand with Compose v1 or v2:
#
#   make image secrets               # penstock:latest, from scratch around the static binary; tokens below deploy/compose/secrets
#   docker compose up -d             # or: docker-compose up -d
#   export PENSTOCK_ADDR=127.0.0.1:7070,127.0.0.1:7080,127.0.0.1:7090 PENSTOCK_TOKEN_FILE=deploy/compose/secrets/admin.token
#   bin/penstock health --ready --wait 1m
#   bin/penstock cluster status
#   docker compose --profile metrics up -d       # and Prometheus, on 127.0.0.1:9090
#   docker compose down              # volumes stay; with -v everything acknowledged is gone
#
# Ports are published on loopback only. docs/operate/compose.md says what to change for more than one machine.

x-node: &node
  image: ${PENSTOCK_IMAGE:-penstock:latest}
  restart: unless-stopped
  stop_grace_period: 40s             # longer than drain (30s) in deploy/compose/penstock.yaml
  read_only: true                    # all state is in the two volumes
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  networks: [penstock]
  mem_limit: ${PENSTOCK_MEMORY:-4g}   # the producer ids alone may take 1 GiB (docs/reference/limits.md)
  healthcheck:                       # ready, not only alive: what depends_on and `up --wait` want to know
    test: ["CMD", "/usr/local/bin/penstock", "health", "--ready", "--timeout", "4s"]
    interval: 3s
    timeout: 5s
    retries: 5
    start_period: 60s
  logging:
    driver: json-file
    options: {max-size: 10m, max-file: "5"}

services:
  n1:
    <<: *node
    environment: {PENSTOCK_NODE_ID: n1, PENSTOCK_NODE_ADVERTISE: "n1:7071"}
    ports: ["127.0.0.1:${PENSTOCK_PORT_N1:-7070}:7070", "127.0.0.1:${PENSTOCK_SQS_PORT_N1:-7075}:7075"]
    volumes:
      - ./deploy/compose/penstock.yaml:/etc/penstock/penstock.yaml:ro
      - ${PENSTOCK_SECRETS:-./deploy/compose/secrets}/keys:/etc/penstock/keys:ro
      - n1-data:/var/lib/penstock
      - n1-dlq:/var/lib/penstock-dlq
    secrets:
      - {source: tokens, target: /etc/penstock/tokens.yaml}
      - {source: gossip_key, target: /etc/penstock/tls/gossip.key}
      - {source: ca, target: /etc/penstock/tls/ca.pem}
      - {source: n1_cert, target: /etc/penstock/tls/node.pem}
      - {source: n1_key, target: /etc/penstock/tls/node.key}

  n2:
    <<: *node
    environment: {PENSTOCK_NODE_ID: n2, PENSTOCK_NODE_ADVERTISE: "n2:7071"}
    ports: ["127.0.0.1:${PENSTOCK_PORT_N2:-7080}:7070", "127.0.0.1:${PENSTOCK_SQS_PORT_N2:-7085}:7075"]
    volumes:
      - ./deploy/compose/penstock.yaml:/etc/penstock/penstock.yaml:ro
      - ${PENSTOCK_SECRETS:-./deploy/compose/secrets}/keys:/etc/penstock/keys:ro
      - n2-data:/var/lib/penstock
      - n2-dlq:/var/lib/penstock-dlq
    secrets:
      - {source: tokens, target: /etc/penstock/tokens.yaml}
      - {source: gossip_key, target: /etc/penstock/tls/gossip.key}
      - {source: ca, target: /etc/penstock/tls/ca.pem}
      - {source: n2_cert, target: /etc/penstock/tls/node.pem}
      - {source: n2_key, target: /etc/penstock/tls/node.key}

  n3:
    <<: *node
    environment: {PENSTOCK_NODE_ID: n3, PENSTOCK_NODE_ADVERTISE: "n3:7071"}
    ports: ["127.0.0.1:${PENSTOCK_PORT_N3:-7090}:7070", "127.0.0.1:${PENSTOCK_SQS_PORT_N3:-7095}:7075"]
    volumes:
      - ./deploy/compose/penstock.yaml:/etc/penstock/penstock.yaml:ro
      - ${PENSTOCK_SECRETS:-./deploy/compose/secrets}/keys:/etc/penstock/keys:ro
      - n3-data:/var/lib/penstock
      - n3-dlq:/var/lib/penstock-dlq
    secrets:
      - {source: tokens, target: /etc/penstock/tokens.yaml}
      - {source: gossip_key, target: /etc/penstock/tls/gossip.key}
      - {source: ca, target: /etc/penstock/tls/ca.pem}
      - {source: n3_cert, target: /etc/penstock/tls/node.pem}
      - {source: n3_key, target: /etc/penstock/tls/node.key}

  prometheus:
    profiles: [metrics]
    image: ${PROMETHEUS_IMAGE:-prom/prometheus:v3.5.0}
    command: ["--config.file=/etc/penstock/compose/prometheus.yml", "--storage.tsdb.path=/prometheus", "--storage.tsdb.retention.time=15d"]
    restart: unless-stopped
    networks: [penstock]
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    mem_limit: 1g
    secrets: [viewer]
    ports: ["127.0.0.1:${PENSTOCK_PORT_PROMETHEUS:-9090}:9090"]
    volumes:                         # the same layout as deploy/, because prometheus.yml finds the rules by a relative path
      - ./deploy/compose/prometheus.yml:/etc/penstock/compose/prometheus.yml:ro
      - ./deploy/prometheus/alerts.yml:/etc/penstock/prometheus/alerts.yml:ro
      - prometheus-data:/prometheus

# The nodes know each other by name, because an address may change when a container is recreated. Prometheus shares the
# network, but it has no certificate for the Raft and gossip ports.
networks:
  penstock: {}

# Data and dead letters apart. If a data volume is lost, see docs/operate/runbook.md#a-lost-disk.
volumes:
  n1-data: {}
  n1-dlq: {}
  n2-data: {}
  n2-dlq: {}
  n3-data: {}
  n3-dlq: {}
  prometheus-data: {}

# Created by `make secrets`. Each node gets only its own TLS key, and Prometheus only a viewer's token. The nodes mount
# theirs outside /run/secrets, so that you can open that directory to channels (emitters.secret_dirs).
secrets:
  tokens: {file: "${PENSTOCK_SECRETS:-./deploy/compose/secrets}/tokens.yaml"}
  gossip_key: {file: "${PENSTOCK_SECRETS:-./deploy/compose/secrets}/gossip.key"}
  viewer: {file: "${PENSTOCK_SECRETS:-./deploy/compose/secrets}/viewer.token"}
  ca: {file: "${PENSTOCK_SECRETS:-./deploy/compose/secrets}/tls/ca.pem"}
  n1_cert: {file: "${PENSTOCK_SECRETS:-./deploy/compose/secrets}/tls/n1.pem"}
  n1_key: {file: "${PENSTOCK_SECRETS:-./deploy/compose/secrets}/tls/n1.key"}
  n2_cert: {file: "${PENSTOCK_SECRETS:-./deploy/compose/secrets}/tls/n2.pem"}
  n2_key: {file: "${PENSTOCK_SECRETS:-./deploy/compose/secrets}/tls/n2.key"}
  n3_cert: {file: "${PENSTOCK_SECRETS:-./deploy/compose/secrets}/tls/n3.pem"}
  n3_key: {file: "${PENSTOCK_SECRETS:-./deploy/compose/secrets}/tls/n3.key"}
