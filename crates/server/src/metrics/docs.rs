//! Generates `docs/metrics.md`, `ops/alerts.yml` and `ops/grafana.json` from the tables. A test keeps them
//! current.

use super::alert_tests;
use super::alerts::{self, ALERTS};
use super::dashboard;
use super::former::FORMER;
use super::table::{Kind, Metric};
use super::{GROUPS, all};
use std::collections::BTreeSet;
use std::path::Path;

const HEAD: &str = "# Metrics

`GET /metrics` of every node tells what it counts, as OpenMetrics text; with `Accept: text/plain` in the older format of Prometheus. A password, if there is
one, is given as `Authorization: Bearer`. [`ops/alerts.yml`](../ops/alerts.yml) has alert rules, [`ops/grafana.json`](../ops/grafana.json) a dashboard:
both expect one job that scrapes all nodes.

```yaml
scrape_configs:
  - job_name: kvorum
    static_configs:
      - targets: [n1:8379, n2:8379, n3:8379]
```

Histograms have the bounds 64 µs, 128 µs and so on to 8.4 s. `redis_exporter` and its dashboards work as well: they read `INFO`.

Nothing happens at the moment at which a key expires. `kvorum_expired_keys_total`, and `expired_keys` of `INFO`, count it when the node comes across its entry:
a read does, a flush or a compaction removes it. One that was overwritten after it had expired counts only if it was read before. In a cluster each node counts
what it keeps: the highest value is that of the cluster, not the sum.
";

fn page() -> String {
    let mut page = HEAD.to_owned();
    for (title, metrics) in GROUPS {
        page += &format!(
            "\n## {title}\n\n| metric | type | labels | what it tells |\n| --- | --- | --- | --- |\n"
        );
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
    page += "\n## Alerts\n\n| alert | severity | when | what helps |\n| --- | --- | --- | --- |\n";
    for alert in ALERTS {
        page += &format!("| `{}` | {} | {} | {} |\n", alert.name, alert.severity, alert.when, alert.remedy);
    }
    page += "\n## Former names\n\nThese are told too, until version 1.0; `GET /metrics?former=no` leaves them out.\n\n| former name | now |\n| --- | --- |\n";
    for (former, now) in FORMER {
        let now = match *now {
            "" => "the same: a figure for those who work on the storage engine".to_owned(),
            now if now.starts_with("process_") => format!("`{now}`"),
            now => format!("`kvorum_{now}`"),
        };
        page += &format!("| `kvorum_{former}` | {now} |\n");
    }
    page
}

#[test]
fn the_files_made_from_the_tables_are_current() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let files = [
        ("docs/metrics.md", page()),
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
fn no_name_comes_twice() {
    let mut names = BTreeSet::new();
    for name in all().map(Metric::family).chain(FORMER.iter().map(|(former, _)| format!("kvorum_{former}"))) {
        assert!(names.insert(name.clone()), "{name} comes twice");
    }
    for metric in all() {
        assert!(!metric.name.ends_with("_total") && !metric.help.ends_with('.'), "{}", metric.name);
    }
}
