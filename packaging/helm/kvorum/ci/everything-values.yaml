# Turns on every part of the chart, for scripts/ci/kubernetes.
ipv6: true
storage: { className: fast }
tls: { secret: kvorum-tls }
sentinel: { enabled: true }
monitoring: { enabled: true, labels: { release: prometheus } }
backup: { to: "az://bucket/new", role: true, recipients: [age1example] }
restore: { from: "s3://bucket/old", to: "2026-12-20T14:00Z", identitySecret: kvorum-identity, damaged: omit }
settings: { max_clients: 1000000, sentinel_auth: false }
image: { pullPolicy: Always }
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms: [{ matchExpressions: [{ key: disk, operator: In, values: [ssd] }] }]
priorityClassName: databases
userId: 1000800000
podSecurityContext: { supplementalGroups: [7] }
extraVolumes: [{ name: users, secret: { secretName: kvorum-users } }]
extraVolumeMounts: [{ name: users, mountPath: /users }]
extraEnv: [{ name: SSL_CERT_FILE, value: /users/ca.crt }]
service: { type: LoadBalancer, annotations: { example.com/internal: "true" } }
networkPolicy: { enabled: true, clients: [{ podSelector: { matchLabels: { role: shop } } }] }
