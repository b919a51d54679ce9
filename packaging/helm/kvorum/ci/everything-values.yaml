# Turns on every part of the chart, for scripts/ci/kubernetes.
ipv6: true
storage: { className: fast }
tls: { secret: kvorum-tls }
sentinel: { enabled: true }
monitoring: { enabled: true, labels: { release: prometheus } }
backup: { to: "s3://bucket/new", role: true, recipients: [age1example] }
restore: { from: "s3://bucket/old", to: "2026-12-20T14:00Z", identitySecret: kvorum-identity }
settings: { max_clients: 1000000, sentinel_auth: false }
