# Made from the table of alerts in crates/server/src/metrics/alerts.rs.
groups:
  - name: kvorum
    rules:
      - alert: KvorumShardWithoutLeader
        expr: "max by (job, namespace) (kvorum_shards{state=\"no_leader\"}) > 0"
        for: 5s
        labels:
          severity: critical
          problem: shard_without_leader
        annotations:
          summary: "keys of a namespace can't be read or written, for 5 s"
          remedy: "start the nodes that keep them: `kvorum cluster status --shards`"
      - alert: KvorumNodeUnreachable
        expr: "min by (job, node) (kvorum_peer_up) == 0 or up{job=\"kvorum\"} == 0"
        for: 30s
        labels:
          severity: warning
          problem: node_unreachable
        annotations:
          summary: "a node can't be reached, for 30 s"
          remedy: "start it; if it is gone for good: `kvorum cluster remove --force NAME`"
      - alert: KvorumReadOnly
        expr: "kvorum_read_only == 1"
        for: 0s
        labels:
          severity: critical
          problem: read_only
        annotations:
          summary: "a store takes no writes"
          remedy: "free space on its device; after a failed write or sync, start the node again"
      - alert: KvorumUnderReplicated
        expr: "max by (job, namespace) (kvorum_shards{state=\"under_replicated\"}) > 0"
        for: 5m
        labels:
          severity: warning
          problem: under_replicated
        annotations:
          summary: "shards have fewer live replicas than their namespace asks for, for 5 min"
          remedy: "start the nodes that are down, or add one"
      - alert: KvorumReplicaLag
        expr: "max by (job, namespace, node) (kvorum_replication_lag_seconds) > 10"
        for: 5m
        labels:
          severity: warning
          problem: replica_lag
        annotations:
          summary: "a node is more than 10 s behind, for 5 min"
          remedy: "look at its disk, CPU and network"
      - alert: KvorumOutcomeUnknown
        expr: "increase(kvorum_unknown_outcomes_total[10m]) > 0 or increase(kvorum_errors_total{code=\"UNKNOWN\"}[10m]) > 0"
        for: 0s
        labels:
          severity: warning
          problem: outcome_unknown
        annotations:
          summary: "clients were told in the last 10 min that the outcome of a write is unknown"
          remedy: "read what was written; the log names the failure"
      - alert: KvorumHintsDropped
        expr: "increase(kvorum_hints_total{outcome=\"dropped\"}[10m]) > 0"
        for: 0s
        labels:
          severity: warning
          problem: hints_dropped
        annotations:
          summary: "hints were dropped in the last 10 min: a replica was down for long"
          remedy: "repair brings the entries by itself; start the node that is down"
      - alert: KvorumDiskFilling
        expr: "kvorum_disk_free_bytes / on (job, instance) (kvorum_disk_free_bytes + on (job, instance) sum by (job, instance) (kvorum_storage_bytes{kind!=\"dead_blobs\"})) < 0.1 or predict_linear(kvorum_disk_free_bytes[6h], 86400) < 0"
        for: 10m
        labels:
          severity: warning
          problem: disk_filling
        annotations:
          summary: "less than a tenth of data and free space is free, or the device is full within 24 h at the rate of the last 6 h"
          remedy: "free space, or add a node"
      - alert: KvorumWriteStalls
        expr: "rate(kvorum_write_stall_seconds_total[1m]) > 0.05"
        for: 1m
        labels:
          severity: warning
          problem: write_stalls
        annotations:
          summary: "writes were held back for more than 5 % of the last minute"
          remedy: "the device is slower than the writes: more memory, a faster device, or more nodes"
      - alert: KvorumSlowCommits
        expr: "histogram_quantile(0.99, sum by (job, instance, le) (rate(kvorum_commit_duration_seconds_bucket[5m]))) > 0.1"
        for: 5m
        labels:
          severity: warning
          problem: slow_commits
        annotations:
          summary: "one write in a hundred takes over 100 ms to become durable, for 5 min"
          remedy: "look at `kvorum_wal_sync_duration_seconds`: `--wal-dir` puts the log on a faster device"
      - alert: KvorumClockSkew
        expr: "abs(kvorum_clock_difference_seconds) > 0.25"
        for: 5m
        labels:
          severity: warning
          problem: clock_skew
        annotations:
          summary: "a clock differs from most others by more than 250 ms, for 5 min"
          remedy: "set it right (NTP)"
      - alert: KvorumNoClusterSecret
        expr: "kvorum_problem{code=\"no_cluster_secret\"} == 1"
        for: 0s
        labels:
          severity: warning
          problem: no_cluster_secret
        annotations:
          summary: "other machines reach the peer port, and unauthenticated peers are let in"
          remedy: "give all nodes the same `--cluster-secret-file`"
      - alert: KvorumCertificateExpires
        expr: "kvorum_problem{code=~\"certificate_expires|certificate_refused\"} == 1"
        for: 0s
        labels:
          severity: warning
          problem: certificate_expires
        annotations:
          summary: "a certificate between nodes ends soon, or can't be used"
          remedy: "renew it in its file"
      - alert: KvorumBackupOld
        expr: "time() - topk by (job) (1, kvorum_backup_last_success_timestamp_seconds) > 2 * 86400"
        for: 1h
        labels:
          severity: warning
          problem: backup_old
        annotations:
          summary: "the last backup is older than 2 days; only once there has been one"
          remedy: "`kvorum backup TARGET`, or `BGSAVE`"
