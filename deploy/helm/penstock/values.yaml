# docs/operate/kubernetes.md explains the installation. The chart refers to Secrets by name and creates none.

image: ""                  # required: REPOSITORY:TAG or REPOSITORY@DIGEST
imagePullPolicy: IfNotPresent
imagePullSecrets: []       # [{name: registry}]

replicas: 3                # 3, 5 or 7; a later change does not add or remove members by itself
clusterDomain: cluster.local

secrets:
  tls: ""                  # required: ca.pem, gossip.key, and POD.pem and POD.key for each pod
  tokens: ""               # required: tokens.yaml, and viewer.token for helm test and the ServiceMonitor
  channels: ""             # optional: files that channels may use as ${file:/etc/penstock/secrets/KEY}
  bucket: ""               # optional: AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, for config.backup.s3 without a role
  identity: ""             # optional: private keys of backups, in /etc/penstock/identity; mounted only with maintenance

# Each replica gets both claims for itself. Kubernetes does not allow changes to these values after the installation.
storage:
  data:
    size: 50Gi             # whole Gi; wal.max_bytes defaults to 60% of it
    className: ""          # empty: the default storage class
    accessMode: ReadWriteOnce  # or ReadWriteOncePod, which is stricter and needs a CSI driver
  deadLetters:
    size: 10Gi             # whole Gi; dead_letter.max_bytes defaults to 60% of it
    className: ""
    accessMode: ReadWriteOnce

# Settings of the nodes, as in "penstock config example". A change restarts the pods one at a time.
# cluster.name defaults to the name of the release.
config: {}
#  backup:
#    s3: {bucket: acme-backups, prefix: prod, region: eu-central-1}
#    every: 24h
#    keep: 7
#    encrypt_to: [age1...]
#  wal: {max_age: 720h}

drainDelaySeconds: 10      # a stopping node still accepts requests, until Services and ingresses have dropped it
drainSeconds: 30           # follows the delay; Kubernetes waits 10 seconds longer before it kills a node
minReadySeconds: 30        # pause between two pods of an upgrade; DNS caches must learn the pod's new address
startupSeconds: 120        # limit until a node responds on /healthz, which it does before it opens its log

# The pods mount their claims but run no node. Use it for "penstock restore" and "penstock cluster recover".
maintenance: false

spreadOverHosts: required  # preferred: replicas may share a host, and then fail together
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}

# Variables of the nodes, as in a container's "env". Plugins get only those that config.plugins.env names.
env: []                    # [{name: AWS_REGION, value: eu-west-1}]

# The account of the nodes. They never call the Kubernetes API; a cloud can tie a role to the account.
serviceAccount:
  create: false
  name: ""                 # empty: the release's name with create, and otherwise the namespace's default
  annotations: {}          # with create

resources:
  requests: {cpu: 500m, memory: 2Gi}
  limits: {memory: 4Gi}

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}

service:
  type: ClusterIP
  annotations: {}

# Serves workers at port 7075 of the Service, in the protocol of SQS (docs/guides/queues.md).
queues:
  enabled: false
  keys: ""                 # a Secret with the secrets of access keys, for ${file:/etc/penstock/keys/KEY} in tokens.yaml

# A Job applies channels after each installation and upgrade (docs/guides/git.md).
channels:
  enabled: false
  tokenSecret: ""          # a Secret with an admin's token as admin.token; only the Job mounts it
  files: {}                # the text of each channel file, by a name that ends in .yaml
  configMap: ""            # instead of files: a ConfigMap of your own with such files
  variables: {}            # the text for each $(NAME) in the files, which must not be empty
  scope: []                # the channels that the files are responsible for: names, or prefixes such as "shop.*"
  prune: false             # delete the channels and emitters in the scope that are in no file, unless they have pending events, dead letters or jobs
  removeSources: false     # remove the sources that are in no file, which prune alone refuses, because it can drop a replication slot
  extraArgs: []            # flags for a change that apply would otherwise refuse: --remove-emitters, --ignore-trial or --yes

# Only the nodes may reach each other's Raft and gossip ports. The cluster's network plugin must enforce policies.
# It is off by default, because policies add up: without clients, it opens the HTTP port that your own policy closes.
networkPolicy:
  enabled: false
  clients: []              # who may reach the HTTP port, as in "from" of a NetworkPolicy; empty: everyone
  peers: []                # nodes outside the release, such as a warm copy, that may reach the Raft and gossip ports

serviceMonitor:
  enabled: false           # needs the Prometheus Operator
  interval: 15s
  labels: {}

prometheusRule:
  enabled: false           # the alert rules; needs the Prometheus Operator, and only one release for each Prometheus
  runbookBaseURL: ""       # required if enabled: the address of your copy of the manual, for each alert's runbook_url
  labels: {}

test:
  claimSize: 1Gi           # for the fsync probe, in the storage class of the data
  fsyncLimit: 100ms        # the probe fails if the 99th percentile is slower
