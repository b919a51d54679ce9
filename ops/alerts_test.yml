# Generated from the table in crates/server/src/status/metrics/alert_tests.rs.
rule_files: [alerts.yml]
evaluation_interval: 15s
tests:
  - interval: 15s
    input_series:
      - series: 'kvorum_problem{job="kvorum",instance="n1:8379",code="diverged",severity="critical"}'
        values: '0+0x500'
    alert_rule_test:
      - eval_time: 1m
        alertname: KvorumProblem
        exp_alerts: []
  - interval: 15s
    input_series:
      - series: 'kvorum_problem{job="kvorum",instance="n1:8379",code="diverged",severity="critical"}'
        values: '1+0x500'
    alert_rule_test:
      - eval_time: 1m
        alertname: KvorumProblem
        exp_alerts:
          - exp_labels: {severity: critical, problem: problem, job: kvorum, code: diverged}
            exp_annotations:
              summary: "an error, or a critical problem other than `catching_up`, has lasted for 30 s; the label `code` names it"
              remedy: "follow the advice of `kvorum cluster status`"
  - interval: 15s
    input_series:
      - series: 'kvorum_ready{job="kvorum",instance="n1:8379"}'
        values: '1+0x500'
    alert_rule_test:
      - eval_time: 20m
        alertname: KvorumNotReady
        exp_alerts: []
  - interval: 15s
    input_series:
      - series: 'kvorum_ready{job="kvorum",instance="n1:8379"}'
        values: '0+0x500'
    alert_rule_test:
      - eval_time: 20m
        alertname: KvorumNotReady
        exp_alerts:
          - exp_labels: {severity: critical, problem: not_ready, job: kvorum, instance: 'n1:8379'}
            exp_annotations:
              summary: "a node has not been ready for 15 min"
              remedy: "`kvorum cluster status` shows the reason, and the progress of transfers"
  - interval: 15s
    input_series:
      - series: 'kvorum_standby_lag_seconds{job="kvorum",instance="n1:8379",namespace="shop"}'
        values: '0+0x500'
    alert_rule_test:
      - eval_time: 2m
        alertname: KvorumStandbyLag
        exp_alerts: []
  - interval: 15s
    input_series:
      - series: 'kvorum_standby_lag_seconds{job="kvorum",instance="n1:8379",namespace="shop"}'
        values: '30+0x500'
    alert_rule_test:
      - eval_time: 2m
        alertname: KvorumStandbyLag
        exp_alerts:
          - exp_labels: {severity: warning, problem: standby_lag, job: kvorum, namespace: shop}
            exp_annotations:
              summary: "the upper bound on a standby's lag has been above 10 s for a minute"
              remedy: "check `kvorum standby status [NAMESPACE]` for an error"
  - interval: 15s
    input_series:
      - series: 'kvorum_problem{job="kvorum",instance="n1:8379",code="link_broken",severity="warning"}'
        values: '0+0x500'
    alert_rule_test:
      - eval_time: 2h
        alertname: KvorumWarning
        exp_alerts: []
  - interval: 15s
    input_series:
      - series: 'kvorum_problem{job="kvorum",instance="n1:8379",code="link_broken",severity="warning"}'
        values: '1+0x500'
    alert_rule_test:
      - eval_time: 2h
        alertname: KvorumWarning
        exp_alerts:
          - exp_labels: {severity: warning, problem: warning, job: kvorum, code: link_broken}
            exp_annotations:
              summary: "a warning has lasted for an hour; the label `code` names it"
              remedy: "follow the advice of `kvorum cluster status`"
  - interval: 15s
    input_series:
      - series: 'kvorum_problem{job="kvorum",instance="n1:8379",code="request_stalled"}'
        values: '0+0x500'
    alert_rule_test:
      - eval_time: 2m
        alertname: KvorumStalled
        exp_alerts: []
  - interval: 15s
    input_series:
      - series: 'kvorum_problem{job="kvorum",instance="n1:8379",code="request_stalled"}'
        values: '1+0x500'
    alert_rule_test:
      - eval_time: 2m
        alertname: KvorumStalled
        exp_alerts:
          - exp_labels: {severity: warning, problem: stalled, job: kvorum, instance: 'n1:8379', code: request_stalled}
            exp_annotations:
              summary: "the problem `request_stalled` or `task_stalled` has lasted for a minute"
              remedy: "`kvorum cluster status` names the task, or the command and its client"
  - interval: 15s
    input_series:
      - series: 'kvorum_problem{job="kvorum",instance="n1:8379",code="scripts_aborted"}'
        values: '0+0x500'
    alert_rule_test:
      - eval_time: 2m
        alertname: KvorumScriptsAborted
        exp_alerts: []
  - interval: 15s
    input_series:
      - series: 'kvorum_problem{job="kvorum",instance="n1:8379",code="scripts_aborted"}'
        values: '1+0x500'
    alert_rule_test:
      - eval_time: 2m
        alertname: KvorumScriptsAborted
        exp_alerts:
          - exp_labels: {severity: warning, problem: scripts_aborted, job: kvorum, instance: 'n1:8379', code: scripts_aborted}
            exp_annotations:
              summary: "a limit keeps aborting scripts"
              remedy: "`kvorum cluster status` names the client and the kind of limit"
  - interval: 15s
    input_series:
      - series: 'kvorum_damaged_files_total{job="kvorum",instance="n1:8379"}'
        values: '0+0x500'
    alert_rule_test:
      - eval_time: 1m
        alertname: KvorumFileDamaged
        exp_alerts: []
  - interval: 15s
    input_series:
      - series: 'kvorum_damaged_files_total{job="kvorum",instance="n1:8379"}'
        values: '0+1x500'
    alert_rule_test:
      - eval_time: 1m
        alertname: KvorumFileDamaged
        exp_alerts:
          - exp_labels: {severity: warning, problem: file_damaged, job: kvorum, instance: 'n1:8379'}
            exp_annotations:
              summary: "a node has had a damaged file in the last hour"
              remedy: "check its disk, even if the cluster has repaired the damage"
  - interval: 15s
    input_series:
      - series: 'kvorum_problem{job="kvorum",instance="n1:8379",code="backup_old"}'
        values: '0+0x500'
    alert_rule_test:
      - eval_time: 20m
        alertname: KvorumBackupFailing
        exp_alerts: []
  - interval: 15s
    input_series:
      - series: 'kvorum_problem{job="kvorum",instance="n1:8379",code="backup_old"}'
        values: '1+0x500'
    alert_rule_test:
      - eval_time: 20m
        alertname: KvorumBackupFailing
        exp_alerts:
          - exp_labels: {severity: critical, problem: backup_failing, job: kvorum, }
            exp_annotations:
              summary: "the problem `backup_old`, which concerns scheduled backups, has lasted for more than 10 min, ignoring gaps of less than 5 min"
              remedy: "`kvorum cluster status` shows the reason"
  - interval: 15s
    input_series:
      - series: 'kvorum_shards{job="kvorum",instance="n1:8379",namespace="0",state="no_leader"}'
        values: '0+0x500'
    alert_rule_test:
      - eval_time: 1m
        alertname: KvorumShardWithoutLeader
        exp_alerts: []
  - interval: 15s
    input_series:
      - series: 'kvorum_shards{job="kvorum",instance="n1:8379",namespace="0",state="no_leader"}'
        values: '2+0x500'
    alert_rule_test:
      - eval_time: 1m
        alertname: KvorumShardWithoutLeader
        exp_alerts:
          - exp_labels: {severity: critical, problem: shard_without_leader, job: kvorum, namespace: '0'}
            exp_annotations:
              summary: "at least one node has reported shards of a strong namespace without a leader for 5 s"
              remedy: "start the nodes that store them; see `kvorum cluster status --shards`"
  - interval: 15s
    input_series:
      - series: 'kvorum_peer_up{job="kvorum",instance="n1:8379",node="n2"}'
        values: '1+0x500'
    alert_rule_test:
      - eval_time: 1m
        alertname: KvorumNodeUnreachable
        exp_alerts: []
  - interval: 15s
    input_series:
      - series: 'kvorum_peer_up{job="kvorum",instance="n1:8379",node="n2"}'
        values: '0+0x500'
    alert_rule_test:
      - eval_time: 1m
        alertname: KvorumNodeUnreachable
        exp_alerts:
          - exp_labels: {severity: warning, problem: node_unreachable, job: kvorum, node: n2}
            exp_annotations:
              summary: "Prometheus or another node has been unable to reach a node for 30 s"
              remedy: "start the node; if it is permanently lost, run `kvorum cluster remove --force NAME`"
  - interval: 15s
    input_series:
      - series: 'kvorum_read_only{job="kvorum",instance="n1:8379",reason="disk_full"}'
        values: '0+0x500'
    alert_rule_test:
      - eval_time: 1m
        alertname: KvorumReadOnly
        exp_alerts: []
  - interval: 15s
    input_series:
      - series: 'kvorum_read_only{job="kvorum",instance="n1:8379",reason="disk_full"}'
        values: '1+0x500'
    alert_rule_test:
      - eval_time: 1m
        alertname: KvorumReadOnly
        exp_alerts:
          - exp_labels: {severity: critical, problem: read_only, job: kvorum, instance: 'n1:8379', reason: disk_full}
            exp_annotations:
              summary: "a store refuses writes"
              remedy: "free space on its disk; after a failed write or sync, restart the node"
  - interval: 15s
    input_series:
      - series: 'kvorum_shards{job="kvorum",instance="n1:8379",namespace="0",state="under_replicated"}'
        values: '0+0x500'
    alert_rule_test:
      - eval_time: 10m
        alertname: KvorumUnderReplicated
        exp_alerts: []
  - interval: 15s
    input_series:
      - series: 'kvorum_shards{job="kvorum",instance="n1:8379",namespace="0",state="under_replicated"}'
        values: '16+0x500'
    alert_rule_test:
      - eval_time: 10m
        alertname: KvorumUnderReplicated
        exp_alerts:
          - exp_labels: {severity: warning, problem: under_replicated, job: kvorum, namespace: '0'}
            exp_annotations:
              summary: "for 5 min, shards of a strong namespace have had too few live replicas"
              remedy: "start the nodes that are down, or add one"
  - interval: 15s
    input_series:
      - series: 'kvorum_replication_lag_seconds{job="kvorum",instance="n1:8379",namespace="0",node="n2"}'
        values: '1+0x500'
    alert_rule_test:
      - eval_time: 10m
        alertname: KvorumReplicaLag
        exp_alerts: []
  - interval: 15s
    input_series:
      - series: 'kvorum_replication_lag_seconds{job="kvorum",instance="n1:8379",namespace="0",node="n2"}'
        values: '12+0x500'
    alert_rule_test:
      - eval_time: 10m
        alertname: KvorumReplicaLag
        exp_alerts:
          - exp_labels: {severity: warning, problem: replica_lag, job: kvorum, namespace: '0', node: n2}
            exp_annotations:
              summary: "a follower's replication lag has been above 10 s for 5 min; an unreachable follower counts as lagging"
              remedy: "check its disk, CPU and network"
  - interval: 15s
    input_series:
      - series: 'kvorum_unknown_outcomes_total{job="kvorum",instance="n1:8379"}'
        values: '7+0x500'
    alert_rule_test:
      - eval_time: 5m
        alertname: KvorumOutcomeUnknown
        exp_alerts: []
  - interval: 15s
    input_series:
      - series: 'kvorum_unknown_outcomes_total{job="kvorum",instance="n1:8379"}'
        values: '7+1x500'
    alert_rule_test:
      - eval_time: 5m
        alertname: KvorumOutcomeUnknown
        exp_alerts:
          - exp_labels: {severity: warning, problem: outcome_unknown, job: kvorum, instance: 'n1:8379'}
            exp_annotations:
              summary: "a client was told of an unknown outcome, usually of a write, in the last 10 min"
              remedy: "read the keys to see whether they were written; the log shows the cause"
  - interval: 15s
    input_series:
      - series: 'kvorum_hints_total{job="kvorum",instance="n1:8379",outcome="dropped"}'
        values: '7+0x500'
    alert_rule_test:
      - eval_time: 5m
        alertname: KvorumHintsDropped
        exp_alerts: []
  - interval: 15s
    input_series:
      - series: 'kvorum_hints_total{job="kvorum",instance="n1:8379",outcome="dropped"}'
        values: '7+1x500'
    alert_rule_test:
      - eval_time: 5m
        alertname: KvorumHintsDropped
        exp_alerts:
          - exp_labels: {severity: warning, problem: hints_dropped, job: kvorum, instance: 'n1:8379', outcome: dropped}
            exp_annotations:
              summary: "hints were dropped in the last 10 min, usually because those for a node that is down have reached their size limit"
              remedy: "anti-entropy repairs the entries automatically; start the node that is down"
  - interval: 15s
    input_series:
      - series: 'kvorum_disk_free_bytes{job="kvorum",instance="n1:8379"}'
        values: '50000000000+0x500'
      - series: 'kvorum_storage_bytes{job="kvorum",instance="n1:8379",kind="tables"}'
        values: '10000000000+0x500'
    alert_rule_test:
      - eval_time: 20m
        alertname: KvorumDiskFilling
        exp_alerts: []
  - interval: 15s
    input_series:
      - series: 'kvorum_disk_free_bytes{job="kvorum",instance="n1:8379"}'
        values: '1000000000+0x500'
      - series: 'kvorum_storage_bytes{job="kvorum",instance="n1:8379",kind="tables"}'
        values: '100000000000+0x500'
    alert_rule_test:
      - eval_time: 20m
        alertname: KvorumDiskFilling
        exp_alerts:
          - exp_labels: {severity: warning, problem: disk_filling, job: kvorum, instance: 'n1:8379'}
            exp_annotations:
              summary: "for 10 min, free space has been below 10% of data plus free space, or the trend of the last 6 h has predicted a full disk within 24 h"
              remedy: "free disk space, or add a node"
  - interval: 15s
    input_series:
      - series: 'kvorum_write_stall_seconds_total{job="kvorum",instance="n1:8379"}'
        values: '3+0x500'
    alert_rule_test:
      - eval_time: 5m
        alertname: KvorumWriteStalls
        exp_alerts: []
  - interval: 15s
    input_series:
      - series: 'kvorum_write_stall_seconds_total{job="kvorum",instance="n1:8379"}'
        values: '0+3x500'
    alert_rule_test:
      - eval_time: 5m
        alertname: KvorumWriteStalls
        exp_alerts:
          - exp_labels: {severity: warning, problem: write_stalls, job: kvorum, instance: 'n1:8379'}
            exp_annotations:
              summary: "writes have been stalled for more than 5% of the time for a minute"
              remedy: "flushes and compaction cannot keep up with the writes: add memory, cores, a faster disk or nodes"
  - interval: 15s
    input_series:
      - series: 'kvorum_commit_duration_seconds_bucket{job="kvorum",instance="n1:8379",le="0.016384"}'
        values: '0+10x500'
      - series: 'kvorum_commit_duration_seconds_bucket{job="kvorum",instance="n1:8379",le="0.131072"}'
        values: '0+10x500'
      - series: 'kvorum_commit_duration_seconds_bucket{job="kvorum",instance="n1:8379",le="+Inf"}'
        values: '0+10x500'
    alert_rule_test:
      - eval_time: 20m
        alertname: KvorumSlowCommits
        exp_alerts: []
  - interval: 15s
    input_series:
      - series: 'kvorum_commit_duration_seconds_bucket{job="kvorum",instance="n1:8379",le="0.016384"}'
        values: '0+0x500'
      - series: 'kvorum_commit_duration_seconds_bucket{job="kvorum",instance="n1:8379",le="0.131072"}'
        values: '0+0x500'
      - series: 'kvorum_commit_duration_seconds_bucket{job="kvorum",instance="n1:8379",le="+Inf"}'
        values: '0+10x500'
    alert_rule_test:
      - eval_time: 20m
        alertname: KvorumSlowCommits
        exp_alerts:
          - exp_labels: {severity: warning, problem: slow_commits, job: kvorum, instance: 'n1:8379'}
            exp_annotations:
              summary: "the 99th percentile of commit latency, estimated from the histogram, has been above 100 ms for 5 min"
              remedy: "check `kvorum_wal_sync_duration_seconds`; `--wal-dir` can put the log on a faster disk"
  - interval: 15s
    input_series:
      - series: 'kvorum_clock_difference_seconds{job="kvorum",instance="n1:8379"}'
        values: '0.01+0x500'
    alert_rule_test:
      - eval_time: 10m
        alertname: KvorumClockSkew
        exp_alerts: []
  - interval: 15s
    input_series:
      - series: 'kvorum_clock_difference_seconds{job="kvorum",instance="n1:8379"}'
        values: '-0.4+0x500'
    alert_rule_test:
      - eval_time: 10m
        alertname: KvorumClockSkew
        exp_alerts:
          - exp_labels: {severity: warning, problem: clock_skew, job: kvorum, instance: 'n1:8379'}
            exp_annotations:
              summary: "a clock has differed from the median by more than 250 ms for 5 min"
              remedy: "synchronize the clock (NTP)"
  - interval: 15s
    input_series:
      - series: 'kvorum_problem{job="kvorum",instance="n1:8379",code="no_cluster_secret"}'
        values: '0+0x500'
    alert_rule_test:
      - eval_time: 1m
        alertname: KvorumNoClusterSecret
        exp_alerts: []
  - interval: 15s
    input_series:
      - series: 'kvorum_problem{job="kvorum",instance="n1:8379",code="no_cluster_secret"}'
        values: '1+0x500'
    alert_rule_test:
      - eval_time: 1m
        alertname: KvorumNoClusterSecret
        exp_alerts:
          - exp_labels: {severity: warning, problem: no_cluster_secret, job: kvorum, instance: 'n1:8379', code: no_cluster_secret}
            exp_annotations:
              summary: "the peer port is not bound to a loopback address, and still accepts nodes without a cluster secret"
              remedy: "once all nodes have the secret, restart each without `cluster_previous_secret_file`"
  - interval: 15s
    input_series:
      - series: 'kvorum_problem{job="kvorum",instance="n1:8379",code="certificate_refused"}'
        values: '0+0x500'
    alert_rule_test:
      - eval_time: 1m
        alertname: KvorumCertificateExpires
        exp_alerts: []
  - interval: 15s
    input_series:
      - series: 'kvorum_problem{job="kvorum",instance="n1:8379",code="certificate_refused"}'
        values: '1+0x500'
    alert_rule_test:
      - eval_time: 1m
        alertname: KvorumCertificateExpires
        exp_alerts:
          - exp_labels: {severity: warning, problem: certificate_expires, job: kvorum, instance: 'n1:8379', code: certificate_refused}
            exp_annotations:
              summary: "a node's certificate for clients or other nodes expires soon, has expired or is unusable"
              remedy: "replace the certificate file with a renewed one"
  - interval: 15s
    input_series:
      - series: 'kvorum_backup_last_success_timestamp_seconds{job="kvorum",instance="n1:8379"}'
        values: '0+0x500'
    alert_rule_test:
      - eval_time: 2h
        alertname: KvorumBackupOld
        exp_alerts: []
  - interval: 15s
    input_series:
      - series: 'kvorum_backup_last_success_timestamp_seconds{job="kvorum",instance="n1:8379"}'
        values: '-200000+0x500'
    alert_rule_test:
      - eval_time: 2h
        alertname: KvorumBackupOld
        exp_alerts:
          - exp_labels: {severity: warning, problem: backup_old, job: kvorum, instance: 'n1:8379'}
            exp_annotations:
              summary: "the last backup that a node sent, even if the client failed to store it, has been older than 2 days for an hour; without `backup_to`, checkpoints count too; does not fire before the first one"
              remedy: "run `kvorum backup TARGET`, or set `backup_to`"
  - interval: 15s
    input_series:
      - series: 'kvorum_backup_unverified_age_seconds{job="kvorum",instance="n1:8379"}'
        values: '600000+0x500'
    alert_rule_test:
      - eval_time: 2h
        alertname: KvorumBackupUnverified
        exp_alerts: []
  - interval: 15s
    input_series:
      - series: 'kvorum_backup_unverified_age_seconds{job="kvorum",instance="n1:8379"}'
        values: '1300000+0x500'
    alert_rule_test:
      - eval_time: 2h
        alertname: KvorumBackupUnverified
        exp_alerts:
          - exp_labels: {severity: warning, problem: backup_unverified, job: kvorum, }
            exp_annotations:
              summary: "a stored object of the scheduled backups has not been read back for 14 days and an hour; does not fire if `backup_verify_every` is off"
              remedy: "check `backup_verify_every` and the log, or run `kvorum backup TARGET --verify`"
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="no_cluster",severity="critical"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~"critical"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="read_only",severity="error"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~"critical"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="read_only",severity="critical"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~"critical"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="group_full",severity="error"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~"critical"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="copy_too_large",severity="error"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~"critical"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="disk_stalled",severity="critical"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~"critical"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="write_overload",severity="warning"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~".+"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="replica_failed",severity="warning"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~".+"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="catching_up",severity="critical"}', values: 1x70}
      - {series: kvorum_ready, values: 0x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~"critical"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="diverged",severity="critical"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~"critical"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="restore_skipped",severity="critical"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~"critical"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="second_cluster",severity="warning"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~".+"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="second_cluster",severity="critical"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~"critical"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="file_damaged",severity="warning"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~".+"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="file_damaged",severity="error"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~"critical"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="shard_without_leader",severity="error"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~"critical"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="shard_without_leader",severity="critical"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~"critical"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="no_quorum",severity="error"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~"critical"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="no_control_plane",severity="error"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~"critical"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="transaction_unresolved",severity="error"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~"critical"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="commands_time_out",severity="error"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~"critical"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="request_stalled",severity="warning"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~".+"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="task_stalled",severity="warning"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~".+"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="scripts_aborted",severity="warning"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~".+"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="node_unreachable",severity="warning"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~".+"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="link_broken",severity="warning"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~".+"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="link_congested",severity="warning"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~".+"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="leader_zone_empty",severity="warning"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~".+"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="zone_holds_majority",severity="warning"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~".+"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="under_replicated",severity="warning"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~".+"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="entries_missing",severity="warning"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~".+"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="clock_wrong",severity="warning"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~".+"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="clocks_differ",severity="warning"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~".+"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="certificate_expires",severity="warning"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~".+"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="certificate_expires",severity="error"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~"critical"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="certificate_refused",severity="warning"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~".+"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="client_certificate_expires",severity="warning"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~".+"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="client_certificate_expires",severity="error"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~"critical"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="client_certificate_refused",severity="warning"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~".+"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="old_credentials_accepted",severity="warning"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~".+"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="credentials_not_applied",severity="warning"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~".+"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="credentials_differ",severity="warning"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~".+"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="backup_old",severity="warning"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~".+"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="backup_damaged",severity="warning"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~".+"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="primary_superseded",severity="error"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~"critical"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="switch_unfinished",severity="error"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~"critical"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="standby_behind",severity="warning"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~".+"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="standby_copying",severity="warning"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~".+"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="standby_link",severity="warning"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~".+"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="no_cluster_secret",severity="warning"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~".+"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="expiry_held",severity="warning"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~".+"})', eval_time: 65m, exp_samples: [{value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'kvorum_problem{code="upgrade_not_finalized",severity="warning"}', values: 1x70}
      - {series: kvorum_ready, values: 1x70}
    promql_expr_test:
      - {expr: 'max(ALERTS{alertstate="firing",severity=~".+"})', eval_time: 65m, exp_samples: [{value: 1}]}
