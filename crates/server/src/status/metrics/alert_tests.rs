//! Example metrics of a healthy and an unhealthy node for each alert. `ops/alerts_test.yml` is generated from
//! them and is run by `promtool test rules`.

use super::alerts::{ALERTS, Alert};

/// The number of samples in each series, one every 15 s.
const SAMPLES: usize = 500;

/// An alert's name, its expected labels, the evaluation time, and the input series. Each series has a metric
/// name, labels besides job and instance, a healthy value and an unhealthy value. A value has the form
/// `START+STEP`.
type Example = (
    &'static str,
    &'static str,
    &'static str,
    &'static [(&'static str, &'static str, &'static str, &'static str)],
);

const EXAMPLES: &[Example] = &[
    (
        "standby_lag",
        "namespace: shop",
        "2m",
        &[("kvorum_standby_lag_seconds", "namespace='shop'", "0+0", "30+0")],
    ),
    ("not_ready", "instance: 'n1:8379'", "20m", &[("kvorum_ready", "", "1+0", "0+0")]),
    ("file_damaged", "instance: 'n1:8379'", "1m", &[("kvorum_damaged_files_total", "", "0+0", "0+1")]),
    (
        "stalled",
        "instance: 'n1:8379', code: request_stalled",
        "2m",
        &[("kvorum_problem", "code='request_stalled'", "0+0", "1+0")],
    ),
    (
        "scripts_aborted",
        "instance: 'n1:8379', code: scripts_aborted",
        "2m",
        &[("kvorum_problem", "code='scripts_aborted'", "0+0", "1+0")],
    ),
    ("backup_failing", "", "20m", &[("kvorum_problem", "code='backup_old'", "0+0", "1+0")]),
    (
        "problem",
        "code: diverged",
        "1m",
        &[("kvorum_problem", "code='diverged',severity='critical'", "0+0", "1+0")],
    ),
    (
        "warning",
        "code: link_broken",
        "2h",
        &[("kvorum_problem", "code='link_broken',severity='warning'", "0+0", "1+0")],
    ),
    (
        "shard_without_leader",
        "namespace: '0'",
        "1m",
        &[("kvorum_shards", "namespace='0',state='no_leader'", "0+0", "2+0")],
    ),
    ("node_unreachable", "node: n2", "1m", &[("kvorum_peer_up", "node='n2'", "1+0", "0+0")]),
    (
        "read_only",
        "instance: 'n1:8379', reason: disk_full",
        "1m",
        &[("kvorum_read_only", "reason='disk_full'", "0+0", "1+0")],
    ),
    (
        "under_replicated",
        "namespace: '0'",
        "10m",
        &[("kvorum_shards", "namespace='0',state='under_replicated'", "0+0", "16+0")],
    ),
    (
        "replica_lag",
        "namespace: '0', node: n2",
        "10m",
        &[("kvorum_replication_lag_seconds", "namespace='0',node='n2'", "1+0", "12+0")],
    ),
    ("outcome_unknown", "instance: 'n1:8379'", "5m", &[("kvorum_unknown_outcomes_total", "", "7+0", "7+1")]),
    (
        "hints_dropped",
        "instance: 'n1:8379', outcome: dropped",
        "5m",
        &[("kvorum_hints_total", "outcome='dropped'", "7+0", "7+1")],
    ),
    (
        "disk_filling",
        "instance: 'n1:8379'",
        "20m",
        &[
            ("kvorum_disk_free_bytes", "", "50000000000+0", "1000000000+0"),
            ("kvorum_storage_bytes", "kind='tables'", "10000000000+0", "100000000000+0"),
        ],
    ),
    ("write_stalls", "instance: 'n1:8379'", "5m", &[("kvorum_write_stall_seconds_total", "", "3+0", "0+3")]),
    (
        "slow_commits",
        "instance: 'n1:8379'",
        "20m",
        &[
            ("kvorum_commit_duration_seconds_bucket", "le='0.016384'", "0+10", "0+0"),
            ("kvorum_commit_duration_seconds_bucket", "le='0.131072'", "0+10", "0+0"),
            ("kvorum_commit_duration_seconds_bucket", "le='+Inf'", "0+10", "0+10"),
        ],
    ),
    (
        "clock_skew",
        "instance: 'n1:8379'",
        "10m",
        &[("kvorum_clock_difference_seconds", "", "0.01+0", "-0.4+0")],
    ),
    (
        "no_cluster_secret",
        "instance: 'n1:8379', code: no_cluster_secret",
        "1m",
        &[("kvorum_problem", "code='no_cluster_secret'", "0+0", "1+0")],
    ),
    (
        "certificate_expires",
        "instance: 'n1:8379', code: certificate_refused",
        "1m",
        &[("kvorum_problem", "code='certificate_refused'", "0+0", "1+0")],
    ),
    (
        "backup_old",
        "instance: 'n1:8379'",
        "2h",
        &[("kvorum_backup_last_success_timestamp_seconds", "", "0+0", "-200000+0")],
    ),
    ("backup_unverified", "", "2h", &[("kvorum_backup_unverified_age_seconds", "", "600000+0", "1300000+0")]),
];

/// Generates `ops/alerts_test.yml`, the `promtool` tests of the alerting rules.
pub(super) fn tests() -> String {
    let mut text = "# Generated from the table in crates/server/src/status/metrics/alert_tests.rs.\nrule_files: [alerts.yml]\nevaluation_interval: 15s\ntests:\n".to_owned();
    for alert in ALERTS {
        let (_, labels, at, series) = EXAMPLES
            .iter()
            .find(|(name, ..)| *name == alert.name)
            .unwrap_or_else(|| panic!("{} has no example", alert.name));
        for is_well in [true, false] {
            text += "  - interval: 15s\n    input_series:\n";
            for (metric, own, well, ill) in *series {
                let own =
                    if own.is_empty() { String::new() } else { format!(",{}", own.replace('\'', "\"")) };
                let value = if is_well { well } else { ill };
                text += &format!(
                    "      - series: '{metric}{{job=\"kvorum\",instance=\"n1:8379\"{own}}}'\n        values: '{value}x{SAMPLES}'\n"
                );
            }
            text += &format!(
                "    alert_rule_test:\n      - eval_time: {at}\n        alertname: {}\n",
                alert.title()
            );
            text += &if is_well { "        exp_alerts: []\n".to_owned() } else { expected(alert, labels) };
        }
    }
    text + &tests_of_problems()
}

/// Generates a test for each severity of each problem in the manual, which some alert must report.
fn tests_of_problems() -> String {
    let rows = include_str!("../../../../../docs/reference/problems.md")
        .lines()
        .skip_while(|line| !line.starts_with("| code |"));
    let mut text = String::new();
    for (code, rest) in rows.filter_map(|row| row.strip_prefix("| `")?.split_once("` | ")) {
        let severities = rest.split('|').next().unwrap_or_default();
        for severity in ["warning", "error", "critical"].into_iter().filter(|word| severities.contains(word))
        {
            let (ready, needed) =
                (u8::from(code != "catching_up"), if severity == "warning" { ".+" } else { "critical" });
            text += &format!(
                "  - interval: 1m\n    input_series:\n      - {{series: 'kvorum_problem{{code=\"{code}\",severity=\"{severity}\"}}', values: 1x70}}\n      - {{series: kvorum_ready, values: {ready}x70}}\n    promql_expr_test:\n      - {{expr: 'max(ALERTS{{alertstate=\"firing\",severity=~\"{needed}\"}})', eval_time: 65m, exp_samples: [{{value: 1}}]}}\n"
            );
        }
    }
    assert!(text.contains("disk_stalled"), "the table of problems has changed its form");
    text
}

fn expected(alert: &Alert, labels: &str) -> String {
    let quoted = |text: &str| serde_json::Value::from(text).to_string();
    format!(
        "        exp_alerts:\n          - exp_labels: {{severity: {}, problem: {}, job: kvorum, {labels}}}\n            exp_annotations:\n              summary: {}\n              remedy: {}\n",
        alert.severity,
        alert.name,
        quoted(alert.when),
        quoted(alert.remedy),
    )
}
