# Generated from the table of alerts in crates/server/src/status/metrics/alerts.rs.
groups:
  - name: kvorum
    rules:
      - alert: KvorumProblem
        expr: "max by (job, code) (kvorum_problem{severity=~\"critical|error\", code!=\"catching_up\"}) == 1"
        for: 30s
        labels:
          severity: critical
          problem: problem
        annotations:
          summary: "an error, or a critical problem other than `catching_up`, has lasted for 30 s; the label `code` names it"
          remedy: "follow the advice of `kvorum cluster status`"
      - alert: KvorumNotReady
        expr: "kvorum_ready == 0"
        for: 15m
        labels:
          severity: critical
          problem: not_ready
        annotations:
          summary: "a node has not been ready for 15 min"
          remedy: "`kvorum cluster status` shows the reason, and the progress of transfers"
      - alert: KvorumStandbyLag
        expr: "max by (job, namespace) (kvorum_standby_lag_seconds) > 10"
        for: 1m
        labels:
          severity: warning
          problem: standby_lag
        annotations:
          summary: "the upper bound on a standby's lag has been above 10 s for a minute"
          remedy: "check `kvorum standby status [NAMESPACE]` for an error"
      - alert: KvorumWarning
        expr: "max by (job, code) (kvorum_problem{severity=\"warning\"}) == 1"
        for: 1h
        labels:
          severity: warning
          problem: warning
        annotations:
          summary: "a warning has lasted for an hour; the label `code` names it"
          remedy: "follow the advice of `kvorum cluster status`"
      - alert: KvorumStalled
        expr: "kvorum_problem{code=~\"(request|task)_stalled\", node=\"\"} == 1"
        for: 1m
        labels:
          severity: warning
          problem: stalled
        annotations:
          summary: "the problem `request_stalled` or `task_stalled` has lasted for a minute"
          remedy: "`kvorum cluster status` names the task, or the command and its client"
      - alert: KvorumScriptsAborted
        expr: "kvorum_problem{code=\"scripts_aborted\", node=\"\"} == 1"
        for: 0s
        labels:
          severity: warning
          problem: scripts_aborted
        annotations:
          summary: "a limit keeps aborting scripts"
          remedy: "`kvorum cluster status` names the client and the kind of limit"
      - alert: KvorumFileDamaged
        expr: "max_over_time(kvorum_problem{code=\"file_damaged\", node=\"\"}[1h]) == 1 or on (job, instance) increase(kvorum_damaged_files_total[1h]) > 0"
        for: 0s
        labels:
          severity: warning
          problem: file_damaged
        annotations:
          summary: "a node has had a damaged file in the last hour"
          remedy: "check its disk, even if the cluster has repaired the damage"
      - alert: KvorumBackupFailing
        expr: "max by (job) (max_over_time(kvorum_problem{code=\"backup_old\"}[5m])) == 1"
        for: 15m
        labels:
          severity: critical
          problem: backup_failing
        annotations:
          summary: "the problem `backup_old`, which concerns scheduled backups, has lasted for more than 10 min, ignoring gaps of less than 5 min"
          remedy: "`kvorum cluster status` shows the reason"
      - alert: KvorumShardWithoutLeader
        expr: "max by (job, namespace) (kvorum_shards{state=\"no_leader\"}) > 0"
        for: 5s
        labels:
          severity: critical
          problem: shard_without_leader
        annotations:
          summary: "at least one node has reported shards of a strong namespace without a leader for 5 s"
          remedy: "start the nodes that store them; see `kvorum cluster status --shards`"
      - alert: KvorumNodeUnreachable
        expr: "min by (job, node) (kvorum_peer_up) == 0 or up{job=\"kvorum\"} == 0"
        for: 30s
        labels:
          severity: warning
          problem: node_unreachable
        annotations:
          summary: "Prometheus or another node has been unable to reach a node for 30 s"
          remedy: "start the node; if it is permanently lost, run `kvorum cluster remove --force NAME`"
      - alert: KvorumReadOnly
        expr: "kvorum_read_only == 1"
        for: 0s
        labels:
          severity: critical
          problem: read_only
        annotations:
          summary: "a store refuses writes"
          remedy: "free space on its disk; after a failed write or sync, restart the node"
      - alert: KvorumUnderReplicated
        expr: "max by (job, namespace) (kvorum_shards{state=\"under_replicated\"}) > 0"
        for: 5m
        labels:
          severity: warning
          problem: under_replicated
        annotations:
          summary: "for 5 min, shards of a strong namespace have had too few live replicas"
          remedy: "start the nodes that are down, or add one"
      - alert: KvorumReplicaLag
        expr: "max by (job, namespace, node) (kvorum_replication_lag_seconds) > 10"
        for: 5m
        labels:
          severity: warning
          problem: replica_lag
        annotations:
          summary: "a follower's replication lag has been above 10 s for 5 min; an unreachable follower counts as lagging"
          remedy: "check its disk, CPU and network"
      - alert: KvorumOutcomeUnknown
        expr: "increase(kvorum_unknown_outcomes_total[10m]) > 0 or increase(kvorum_errors_total{code=\"UNKNOWN\"}[10m]) > 0"
        for: 0s
        labels:
          severity: warning
          problem: outcome_unknown
        annotations:
          summary: "a client was told of an unknown outcome, usually of a write, in the last 10 min"
          remedy: "read the keys to see whether they were written; the log shows the cause"
      - alert: KvorumHintsDropped
        expr: "increase(kvorum_hints_total{outcome=\"dropped\"}[10m]) > 0"
        for: 0s
        labels:
          severity: warning
          problem: hints_dropped
        annotations:
          summary: "hints were dropped in the last 10 min, usually because those for a node that is down have reached their size limit"
          remedy: "anti-entropy repairs the entries automatically; start the node that is down"
      - alert: KvorumDiskFilling
        expr: "kvorum_disk_free_bytes / on (job, instance) (kvorum_disk_free_bytes + on (job, instance) sum by (job, instance) (kvorum_storage_bytes{kind!=\"dead_blobs\"})) < 0.1 or predict_linear(kvorum_disk_free_bytes[6h], 86400) < 0"
        for: 10m
        labels:
          severity: warning
          problem: disk_filling
        annotations:
          summary: "for 10 min, free space has been below 10% of data plus free space, or the trend of the last 6 h has predicted a full disk within 24 h"
          remedy: "free disk space, or add a node"
      - alert: KvorumWriteStalls
        expr: "rate(kvorum_write_stall_seconds_total[1m]) > 0.05"
        for: 1m
        labels:
          severity: warning
          problem: write_stalls
        annotations:
          summary: "writes have been stalled for more than 5% of the time for a minute"
          remedy: "flushes and compaction cannot keep up with the writes: add memory, cores, a faster disk or nodes"
      - alert: KvorumSlowCommits
        expr: "histogram_quantile(0.99, sum by (job, instance, le) (rate(kvorum_commit_duration_seconds_bucket[5m]))) > 0.1"
        for: 5m
        labels:
          severity: warning
          problem: slow_commits
        annotations:
          summary: "the 99th percentile of commit latency, estimated from the histogram, has been above 100 ms for 5 min"
          remedy: "check `kvorum_wal_sync_duration_seconds`; `--wal-dir` can put the log on a faster disk"
      - alert: KvorumClockSkew
        expr: "abs(kvorum_clock_difference_seconds) > 0.25"
        for: 5m
        labels:
          severity: warning
          problem: clock_skew
        annotations:
          summary: "a clock has differed from the median by more than 250 ms for 5 min"
          remedy: "synchronize the clock (NTP)"
      - alert: KvorumNoClusterSecret
        expr: "kvorum_problem{code=\"no_cluster_secret\"} == 1"
        for: 0s
        labels:
          severity: warning
          problem: no_cluster_secret
        annotations:
          summary: "the peer port is not bound to a loopback address, and still accepts nodes without a cluster secret"
          remedy: "once all nodes have the secret, restart each without `cluster_previous_secret_file`"
      - alert: KvorumCertificateExpires
        expr: "kvorum_problem{code=~\"(client_)?certificate_(expires|refused)\"} == 1"
        for: 0s
        labels:
          severity: warning
          problem: certificate_expires
        annotations:
          summary: "a node's certificate for clients or other nodes expires soon, has expired or is unusable"
          remedy: "replace the certificate file with a renewed one"
      - alert: KvorumBackupOld
        expr: "time() - topk by (job) (1, kvorum_backup_last_success_timestamp_seconds) > 2 * 86400"
        for: 1h
        labels:
          severity: warning
          problem: backup_old
        annotations:
          summary: "the last backup that a node sent, even if the client failed to store it, has been older than 2 days for an hour; without `backup_to`, checkpoints count too; does not fire before the first one"
          remedy: "run `kvorum backup TARGET`, or set `backup_to`"
      - alert: KvorumBackupUnverified
        expr: "max by (job) (kvorum_backup_unverified_age_seconds) > 14 * 86400"
        for: 1h
        labels:
          severity: warning
          problem: backup_unverified
        annotations:
          summary: "a stored object of the scheduled backups has not been read back for 14 days and an hour; does not fire if `backup_verify_every` is off"
          remedy: "check `backup_verify_every` and the log, or run `kvorum backup TARGET --verify`"
