//! The table of alerts, from which `ops/alerts.yml` is generated. Problems that a node detects itself are
//! reported through `kvorum_problem`; the other alerts are derived from metrics.

pub(super) struct Alert {
    pub(super) name: &'static str,
    pub(super) severity: &'static str,
    /// A PromQL expression. The alert applies to every series that it returns.
    pub(super) expression: &'static str,
    /// How long the condition must hold before the alert fires.
    pub(super) lasts: &'static str,
    /// A description of the condition.
    pub(super) when: &'static str,
    pub(super) remedy: &'static str,
}

impl Alert {
    /// The name in `ops/alerts.yml`: `KvorumReadOnly`.
    pub(super) fn title(&self) -> String {
        let words = self.name.split('_').map(|word| word[..1].to_uppercase() + &word[1..]);
        std::iter::once("Kvorum".to_owned()).chain(words).collect()
    }
}

const fn alert(
    name: &'static str,
    severity: &'static str,
    expression: &'static str,
    lasts: &'static str,
    when: &'static str,
    remedy: &'static str,
) -> Alert {
    Alert { name, severity, expression, lasts, when, remedy }
}

pub(super) const ALERTS: &[Alert] = &[
    alert(
        "problem",
        "critical",
        "max by (job, code) (kvorum_problem{severity=~\"critical|error\", code!=\"catching_up\"}) == 1",
        "30s",
        "an error, or a critical problem other than `catching_up`, has lasted for 30 s; the label `code` names it",
        "follow the advice of `kvorum cluster status`",
    ),
    alert(
        "not_ready",
        "critical",
        "kvorum_ready == 0",
        "15m",
        "a node has not been ready for 15 min",
        "`kvorum cluster status` shows the reason, and the progress of transfers",
    ),
    alert(
        "standby_lag",
        "warning",
        "max by (job, namespace) (kvorum_standby_lag_seconds) > 10",
        "1m",
        "the upper bound on a standby's lag has been above 10 s for a minute",
        "check `kvorum standby status [NAMESPACE]` for an error",
    ),
    alert(
        "warning",
        "warning",
        "max by (job, code) (kvorum_problem{severity=\"warning\"}) == 1",
        "1h",
        "a warning has lasted for an hour; the label `code` names it",
        "follow the advice of `kvorum cluster status`",
    ),
    alert(
        "stalled",
        "warning",
        "kvorum_problem{code=~\"(request|task)_stalled\", node=\"\"} == 1",
        "1m",
        "the problem `request_stalled` or `task_stalled` has lasted for a minute",
        "`kvorum cluster status` names the task, or the command and its client",
    ),
    alert(
        "scripts_aborted",
        "warning",
        "kvorum_problem{code=\"scripts_aborted\", node=\"\"} == 1",
        "0s",
        "a limit keeps aborting scripts",
        "`kvorum cluster status` names the client and the kind of limit",
    ),
    alert(
        "file_damaged",
        "warning",
        "max_over_time(kvorum_problem{code=\"file_damaged\", node=\"\"}[1h]) == 1 or on (job, instance) increase(kvorum_damaged_files_total[1h]) > 0",
        "0s",
        "a node has had a damaged file in the last hour",
        "check its disk, even if the cluster has repaired the damage",
    ),
    alert(
        "backup_failing",
        "critical",
        "max by (job) (max_over_time(kvorum_problem{code=\"backup_old\"}[5m])) == 1",
        "15m",
        "the problem `backup_old`, which concerns scheduled backups, has lasted for more than 10 min, ignoring gaps of less than 5 min",
        "`kvorum cluster status` shows the reason",
    ),
    alert(
        "shard_without_leader",
        "critical",
        "max by (job, namespace) (kvorum_shards{state=\"no_leader\"}) > 0",
        "5s",
        "at least one node has reported shards of a strong namespace without a leader for 5 s",
        "start the nodes that store them; see `kvorum cluster status --shards`",
    ),
    alert(
        "node_unreachable",
        "warning",
        "min by (job, node) (kvorum_peer_up) == 0 or up{job=\"kvorum\"} == 0",
        "30s",
        "Prometheus or another node has been unable to reach a node for 30 s",
        "start the node; if it is permanently lost, run `kvorum cluster remove --force NAME`",
    ),
    alert(
        "read_only",
        "critical",
        "kvorum_read_only == 1",
        "0s",
        "a store refuses writes",
        "free space on its disk; after a failed write or sync, restart the node",
    ),
    alert(
        "under_replicated",
        "warning",
        "max by (job, namespace) (kvorum_shards{state=\"under_replicated\"}) > 0",
        "5m",
        "for 5 min, shards of a strong namespace have had too few live replicas",
        "start the nodes that are down, or add one",
    ),
    alert(
        "replica_lag",
        "warning",
        "max by (job, namespace, node) (kvorum_replication_lag_seconds) > 10",
        "5m",
        "a follower's replication lag has been above 10 s for 5 min; an unreachable follower counts as lagging",
        "check its disk, CPU and network",
    ),
    alert(
        "outcome_unknown",
        "warning",
        "increase(kvorum_unknown_outcomes_total[10m]) > 0 or increase(kvorum_errors_total{code=\"UNKNOWN\"}[10m]) > 0",
        "0s",
        "a client was told of an unknown outcome, usually of a write, in the last 10 min",
        "read the keys to see whether they were written; the log shows the cause",
    ),
    alert(
        "hints_dropped",
        "warning",
        "increase(kvorum_hints_total{outcome=\"dropped\"}[10m]) > 0",
        "0s",
        "hints were dropped in the last 10 min, usually because those for a node that is down have reached their size limit",
        "anti-entropy repairs the entries automatically; start the node that is down",
    ),
    alert(
        "disk_filling",
        "warning",
        "kvorum_disk_free_bytes / on (job, instance) (kvorum_disk_free_bytes + on (job, instance) sum by (job, instance) (kvorum_storage_bytes{kind!=\"dead_blobs\"})) < 0.1 or predict_linear(kvorum_disk_free_bytes[6h], 86400) < 0",
        "10m",
        "for 10 min, free space has been below 10% of data plus free space, or the trend of the last 6 h has predicted a full disk within 24 h",
        "free disk space, or add a node",
    ),
    alert(
        "write_stalls",
        "warning",
        "rate(kvorum_write_stall_seconds_total[1m]) > 0.05",
        "1m",
        "writes have been stalled for more than 5% of the time for a minute",
        "flushes and compaction cannot keep up with the writes: add memory, cores, a faster disk or nodes",
    ),
    alert(
        "slow_commits",
        "warning",
        "histogram_quantile(0.99, sum by (job, instance, le) (rate(kvorum_commit_duration_seconds_bucket[5m]))) > 0.1",
        "5m",
        "the 99th percentile of commit latency, estimated from the histogram, has been above 100 ms for 5 min",
        "check `kvorum_wal_sync_duration_seconds`; `--wal-dir` can put the log on a faster disk",
    ),
    alert(
        "clock_skew",
        "warning",
        "abs(kvorum_clock_difference_seconds) > 0.25",
        "5m",
        "a clock has differed from the median by more than 250 ms for 5 min",
        "synchronize the clock (NTP)",
    ),
    alert(
        "no_cluster_secret",
        "warning",
        "kvorum_problem{code=\"no_cluster_secret\"} == 1",
        "0s",
        "the peer port is not bound to a loopback address, and still accepts nodes without a cluster secret",
        "once all nodes have the secret, restart each without `cluster_previous_secret_file`",
    ),
    alert(
        "certificate_expires",
        "warning",
        "kvorum_problem{code=~\"(client_)?certificate_(expires|refused)\"} == 1",
        "0s",
        "a node's certificate for clients or other nodes expires soon, has expired or is unusable",
        "replace the certificate file with a renewed one",
    ),
    alert(
        "backup_old",
        "warning",
        "time() - topk by (job) (1, kvorum_backup_last_success_timestamp_seconds) > 2 * 86400",
        "1h",
        "the last backup that a node sent, even if the client failed to store it, has been older than 2 days for an hour; without \
         `backup_to`, checkpoints count too; does not fire before the first one",
        "run `kvorum backup TARGET`, or set `backup_to`",
    ),
    alert(
        "backup_unverified",
        "warning",
        "max by (job) (kvorum_backup_unverified_age_seconds) > 14 * 86400",
        "1h",
        "a stored object of the scheduled backups has not been read back for 14 days and an hour; does not fire if `backup_verify_every` is off",
        "check `backup_verify_every` and the log, or run `kvorum backup TARGET --verify`",
    ),
];

/// Generates `ops/alerts.yml`, the Prometheus alerting rules.
pub(super) fn rules() -> String {
    let mut text = "# Generated from the table of alerts in crates/server/src/status/metrics/alerts.rs.\ngroups:\n  - name: kvorum\n    rules:\n".to_owned();
    for alert @ Alert { name, severity, expression, lasts, when, remedy } in ALERTS {
        let quoted = |text: &str| serde_json::Value::from(text).to_string();
        text += &format!(
            "      - alert: {}\n        expr: {}\n        for: {lasts}\n        labels:\n          severity: {severity}\n          problem: {name}\n        annotations:\n          summary: {}\n          remedy: {}\n",
            alert.title(),
            quoted(expression),
            quoted(when),
            quoted(remedy),
        );
    }
    text
}
