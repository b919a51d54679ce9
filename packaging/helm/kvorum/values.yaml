# docs/operations/kubernetes.md explains these values.

# For the `condition` of a parent chart. This chart does not read it.
enabled: true

# With `release`, all objects are named after the release. With `standard`, they have Helm's usual names and selectors, which
# a dependency needs. `auto` chooses that with an override, and for a dependency unless it already uses the former.
naming: auto
nameOverride: ""
fullnameOverride: ""

image:
  repository: registry.example.com/kvorum
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: ""
  pullSecrets: []

replicas: 3
# The number of nodes that the cluster began with. Further pods join them, so scaling restarts no pod while these are a majority.
founders: 3

# A Secret with the key `password`. The default is the name of the StatefulSet. If it exists at the installation and lacks
# the key `cluster-secret`, Helm generates that secret.
secret: ""

# The memory of a node. The rest of the container's memory is left to the page cache and to subcommands.
memory: 1GiB
resources:
  requests: { cpu: "1", memory: 2Gi }
  limits: { memory: 2Gi }
storage:
  size: 20Gi
  className: ""

# Spreads the pods over zones. Turn it off if the machines have no zone label.
zones: true
nodeSelector: {}
tolerations: []
# Each key replaces that of the default, which is a `podAntiAffinity` that keeps the pods on different machines.
affinity: {}
priorityClassName: ""
# Listens on IPv6 as well as IPv4. The pods must have IPv6.
ipv6: false

# The user and the group of the pods. With `auto`, the platform assigns them, as OpenShift does.
userId: 65532
# Further fields of the pods' security context.
podSecurityContext: {}

extraVolumes: []
extraVolumeMounts: []
extraEnv: []

# The Service for clients.
service:
  type: ClusterIP
  annotations: {}

networkPolicy:
  # Lets only the cluster's own pods reach the port between the nodes.
  enabled: false
  # The peers that may reach the ports for clients, as in the `from` of a NetworkPolicy. The default is everyone.
  clients: []

# How long a pod that is being deleted keeps running while the cluster cannot do without it.
stopWaitSeconds: 1800

tls:
  # A Secret with `tls.crt`, `tls.key` and `ca.crt`. It encrypts the connections of clients and between nodes.
  secret: ""

sentinel:
  enabled: false

backup:
  # s3://, gs:// or az://BUCKET/PREFIX
  to: ""
  every: 1h
  keep: 14d
  # Public keys of age.
  recipients: []
  # Uses the role of the service account in place of keys.
  role: false
  # A Secret with environment variables, such as the keys. The default is NAME-backup, which need not exist.
  secret: ""

# Fills a new cluster from a backup. Remove these values once the cluster is ready.
restore:
  from: ""
  # A moment within the backup's history.
  to: ""
  # A Secret with the key `identity`, for an encrypted backup.
  identitySecret: ""
  # `omit` or `salvage` restores a backup with damaged files.
  damaged: ""

serviceAccount:
  create: true
  # The default is the name of the StatefulSet.
  name: ""
  annotations: {}
podLabels: {}
podAnnotations: {}

# A PodMonitor and the alert rules, for the Prometheus operator.
monitoring:
  enabled: false
  # The labels by which Prometheus selects them.
  labels: {}

# Further settings by their names in docs/reference/configuration.md, such as `transfer_rate: 50MiB`.
settings: {}
