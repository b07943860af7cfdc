# Takes the branches of the templates that minimal.yaml does not.
image: registry.example/penstock:1
imagePullSecrets: [{name: registry}]
replicas: 5
clusterDomain: k8s.example
secrets: {tls: prod-tls, tokens: prod-tokens, channels: prod-channels, bucket: prod-bucket, identity: prod-identity}
storage:
  data: {size: 100Gi, className: fast, accessMode: ReadWriteOncePod}
  deadLetters: {className: cheap}
config:
  cluster: {name: prod, replace_lost: "off", trailing_entries: 10000000}
  dead_letter: {max_bytes: 1GiB}
  backup: {s3: {bucket: acme-backups}}
drainSeconds: 60
spreadOverHosts: preferred
nodeSelector: {pool: storage}
tolerations: [{key: storage, operator: Exists}]
priorityClassName: system-cluster-critical
podAnnotations: {team: platform}
podLabels: {team: platform}
env: [{name: AWS_REGION, value: eu-west-1}]
serviceAccount: {create: true, annotations: {role: events}}
service: {type: LoadBalancer, annotations: {dns: events.example}}
serviceMonitor: {enabled: true, labels: {release: prometheus}}
test: {fsyncLimit: 1m}
channels:
  enabled: true
  tokenSecret: prod-admin
  prune: true
  scope: ["*"]
  variables: {HOST: billing.example}
  files:
    orders.yaml: |
      channels:
        - {name: orders, semantics: at-least-once, order: none}
