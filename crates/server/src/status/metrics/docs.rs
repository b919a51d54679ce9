//! Generates `docs/reference/metrics.md`, `ops/alerts.yml` and `ops/grafana.json` from the tables. A test keeps them
//! current.

use super::alert_tests;
use super::alerts::{self, ALERTS};
use super::dashboard;
use super::table::{Kind, Metric};
use super::{GROUPS, all};
use std::collections::BTreeSet;
use std::path::Path;

const HEAD: &str = "# Metrics

Every node with HTTP enabled exports its metrics at `GET /metrics` in the OpenMetrics text format, or in the older Prometheus
format if `Accept` lists `text/plain` but not OpenMetrics. If a password is set, send it as `Authorization: Bearer`.
Without a password, host names such as those in the example below must be listed in the setting `http_hosts`.
[`ops/alerts.yml`](../../ops/alerts.yml) contains alert rules and [`ops/grafana.json`](../../ops/grafana.json) a
dashboard. Both expect one job that scrapes all nodes, and the rules expect it to be named `kvorum`.

```yaml
scrape_configs:
  - job_name: kvorum
    scrape_interval: 15s # The alert write_stalls needs 30s or less.
    static_configs:
      - targets: [n1:8379, n2:8379, n3:8379]
```

Histogram buckets double from 64 µs to 8.4 s. `redis_exporter` also works, because it reads
`INFO`. Operations, keys and sizes are reported separately for roughly the first 100 namespaces
that were created, including the initial databases 0 to 15 and dropped ones, or 16 fewer if `database_shards` was not 16. The rest are summed as `other`.
Metrics without a value are left out. For example, a standalone node exports no `kvorum_shards`, and usually nothing for a
namespace that has never been used.

Keys normally expire lazily. `kvorum_expired_keys_total` and `expired_keys` in `INFO` usually count a key when a lookup finds
it expired, or when a flush or compaction removes it. An expired key that is overwritten before either happens is
usually not counted. The count is an estimate. In a cluster, each replica counts the key when it finds or removes it,
so divide the sum by the number of replicas, or use the maximum if every node stores all keys. However, a key that is
deleted as it expires, as with expiry events, is usually counted only by its leader.
";

/// Generates `docs/reference/metrics.md`: tables of the metrics and the alerts.
fn page() -> String {
    let mut page = HEAD.to_owned();
    for (title, metrics) in GROUPS {
        page +=
            &format!("\n## {title}\n\n| metric | type | labels | description |\n| --- | --- | --- | --- |\n");
        for metric in *metrics {
            let Metric { kind, labels, help, .. } = metric;
            let (suffix, kind) = match kind {
                Kind::Counter => ("_total", "counter"),
                Kind::Gauge => ("", "gauge"),
                Kind::Histogram => ("", "histogram"),
            };
            let labels: Vec<String> = labels.iter().map(|label| format!("`{label}`")).collect();
            page += &format!("| `{}{suffix}` | {kind} | {} | {help} |\n", metric.family(), labels.join(" "));
        }
    }
    page += "\n## Alerts\n\n| alert | severity | when | remedy |\n| --- | --- | --- | --- |\n";
    for alert in ALERTS {
        page += &format!("| `{}` | {} | {} | {} |\n", alert.name, alert.severity, alert.when, alert.remedy);
    }
    page
}

#[test]
fn generated_files_are_up_to_date() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let files = [
        ("docs/reference/metrics.md", page()),
        ("ops/alerts.yml", alerts::rules()),
        ("ops/alerts_test.yml", alert_tests::tests()),
        ("ops/grafana.json", dashboard::json()),
    ];
    for (name, wanted) in files {
        let path = root.join(name);
        if std::env::var_os("UPDATE_DOCS").is_some() {
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(&path, &wanted).unwrap();
        }
        let found = std::fs::read_to_string(&path).unwrap_or_default();
        assert!(found == wanted, "{name} is stale: UPDATE_DOCS=1 cargo test -p kvorum-server --lib metrics");
    }
}

/// Two families of one name would make the whole page unreadable for scrapers.
#[test]
fn metric_names_are_unique() {
    let mut names = BTreeSet::new();
    for name in all().map(Metric::family) {
        assert!(names.insert(name.clone()), "{name} comes twice");
    }
    for metric in all() {
        assert!(!metric.name.ends_with("_total") && !metric.help.ends_with('.'), "{}", metric.name);
    }
}
