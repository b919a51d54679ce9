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
    (expression, lasts): (&'static str, &'static str),
    when: &'static str,
    remedy: &'static str,
) -> Alert {
    Alert { name, severity, expression, lasts, when, remedy }
}

pub(super) const ALERTS: &[Alert] = &[
    alert(
        "shard_without_leader",
        "critical",
        ("max by (job, namespace) (kvorum_shards{state=\"no_leader\"}) > 0", "5s"),
        "keys of a namespace can't be read or written, for 5 s",
        "start the nodes that keep them: `kvorum cluster status --shards`",
    ),
    alert(
        "node_unreachable",
        "warning",
        ("min by (job, node) (kvorum_peer_up) == 0 or up{job=\"kvorum\"} == 0", "30s"),
        "a node can't be reached, for 30 s",
        "start it; if it is gone for good: `kvorum cluster remove --force NAME`",
    ),
    alert(
        "read_only",
        "critical",
        ("kvorum_read_only == 1", "0s"),
        "a store takes no writes",
        "free space on its device; after a failed write or sync, start the node again",
    ),
    alert(
        "under_replicated",
        "warning",
        ("max by (job, namespace) (kvorum_shards{state=\"under_replicated\"}) > 0", "5m"),
        "shards have fewer live replicas than their namespace asks for, for 5 min",
        "start the nodes that are down, or add one",
    ),
    alert(
        "replica_lag",
        "warning",
        ("max by (job, namespace, node) (kvorum_replication_lag_seconds) > 10", "5m"),
        "a node is more than 10 s behind, for 5 min",
        "look at its disk, CPU and network",
    ),
    alert(
        "outcome_unknown",
        "warning",
        (
            "increase(kvorum_unknown_outcomes_total[10m]) > 0 or increase(kvorum_errors_total{code=\"UNKNOWN\"}[10m]) > 0",
            "0s",
        ),
        "clients were told in the last 10 min that the outcome of a write is unknown",
        "read what was written; the log names the failure",
    ),
    alert(
        "hints_dropped",
        "warning",
        ("increase(kvorum_hints_total{outcome=\"dropped\"}[10m]) > 0", "0s"),
        "hints were dropped in the last 10 min: a replica was down for long",
        "repair brings the entries by itself; start the node that is down",
    ),
    alert(
        "disk_filling",
        "warning",
        (
            "kvorum_disk_free_bytes / on (job, instance) (kvorum_disk_free_bytes + on (job, instance) sum by (job, instance) (kvorum_storage_bytes{kind!=\"dead_blobs\"})) < 0.1 or predict_linear(kvorum_disk_free_bytes[6h], 86400) < 0",
            "10m",
        ),
        "less than a tenth of data and free space is free, or the device is full within 24 h at the rate of the last 6 h",
        "free space, or add a node",
    ),
    alert(
        "write_stalls",
        "warning",
        ("rate(kvorum_write_stall_seconds_total[1m]) > 0.05", "1m"),
        "writes were held back for more than 5 % of the last minute",
        "the device is slower than the writes: more memory, a faster device, or more nodes",
    ),
    alert(
        "slow_commits",
        "warning",
        (
            "histogram_quantile(0.99, sum by (job, instance, le) (rate(kvorum_commit_duration_seconds_bucket[5m]))) > 0.1",
            "5m",
        ),
        "one write in a hundred takes over 100 ms to become durable, for 5 min",
        "look at `kvorum_wal_sync_duration_seconds`: `--wal-dir` puts the log on a faster device",
    ),
    alert(
        "clock_skew",
        "warning",
        ("abs(kvorum_clock_difference_seconds) > 0.25", "5m"),
        "a clock differs from most others by more than 250 ms, for 5 min",
        "set it right (NTP)",
    ),
    alert(
        "no_cluster_secret",
        "warning",
        ("kvorum_problem{code=\"no_cluster_secret\"} == 1", "0s"),
        "other machines reach the peer port, and unauthenticated peers are let in",
        "give all nodes the same `--cluster-secret-file`",
    ),
    alert(
        "certificate_expires",
        "warning",
        ("kvorum_problem{code=~\"certificate_expires|certificate_refused\"} == 1", "0s"),
        "a certificate between nodes ends soon, or can't be used",
        "renew it in its file",
    ),
    alert(
        "backup_old",
        "warning",
        ("time() - topk by (job) (1, kvorum_backup_last_success_timestamp_seconds) > 2 * 86400", "1h"),
        "the last backup is older than 2 days; only once there has been one",
        "`kvorum backup TARGET`, or `BGSAVE`",
    ),
];

/// `ops/alerts.yml`.
pub(super) fn rules() -> String {
    let mut text = "# Made from the table of alerts in crates/server/src/metrics/alerts.rs.\ngroups:\n  - name: kvorum\n    rules:\n".to_owned();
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
