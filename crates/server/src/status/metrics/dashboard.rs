//! The table of dashboard panels, from which `ops/grafana.json` is generated: the cluster, then its nodes,
//! then namespaces.

use serde_json::{Value, json};

struct Panel {
    title: &'static str,
    /// Grafana's name for the unit.
    unit: &'static str,
    /// PromQL expressions, each with its legend format.
    queries: &'static [(&'static str, &'static str)],
}

const fn panel(
    title: &'static str,
    unit: &'static str,
    queries: &'static [(&'static str, &'static str)],
) -> Panel {
    Panel { title, unit, queries }
}

const ROWS: &[(&str, &[Panel])] = &[
    (
        "Cluster",
        &[
            panel(
                "Ready nodes",
                "none",
                &[
                    ("sum(kvorum_ready{job=~\"$job\"})", "ready"),
                    ("count(kvorum_ready{job=~\"$job\"})", "scraped"),
                ],
            ),
            panel(
                "Problems",
                "none",
                &[("max by (instance) (kvorum_problems{job=~\"$job\"})", "{{instance}}")],
            ),
            panel(
                "Commands",
                "ops",
                &[
                    (
                        "sum(rate(kvorum_namespace_operations_total{job=~\"$job\",kind=\"read\"}[$__rate_interval]))",
                        "reads",
                    ),
                    (
                        "sum(rate(kvorum_namespace_operations_total{job=~\"$job\",kind=\"write\"}[$__rate_interval]))",
                        "writes",
                    ),
                ],
            ),
            panel(
                "Command latency",
                "s",
                &[
                    (
                        "histogram_quantile(0.5, sum by (le) (rate(kvorum_command_duration_seconds_bucket{job=~\"$job\"}[$__rate_interval])))",
                        "p50",
                    ),
                    (
                        "histogram_quantile(0.99, sum by (le) (rate(kvorum_command_duration_seconds_bucket{job=~\"$job\"}[$__rate_interval])))",
                        "p99",
                    ),
                    (
                        "histogram_quantile(0.999, sum by (le) (rate(kvorum_command_duration_seconds_bucket{job=~\"$job\"}[$__rate_interval])))",
                        "p99.9",
                    ),
                ],
            ),
            panel(
                "Commit and log sync latency, p99",
                "s",
                &[
                    (
                        "histogram_quantile(0.99, sum by (le) (rate(kvorum_commit_duration_seconds_bucket{job=~\"$job\"}[$__rate_interval])))",
                        "commit",
                    ),
                    (
                        "histogram_quantile(0.99, sum by (le) (rate(kvorum_wal_sync_duration_seconds_bucket{job=~\"$job\"}[$__rate_interval])))",
                        "log sync",
                    ),
                ],
            ),
            panel(
                "Shards",
                "none",
                &[("max by (state) (sum by (instance, state) (kvorum_shards{job=~\"$job\"}))", "{{state}}")],
            ),
            panel(
                "Replication lag",
                "s",
                &[("max by (node) (kvorum_replication_lag_seconds{job=~\"$job\"})", "{{node}}")],
            ),
            panel(
                "Replication lag, log entries",
                "none",
                &[("max by (node) (kvorum_replication_lag_entries{job=~\"$job\"})", "{{node}}")],
            ),
            panel(
                "Leader changes",
                "none",
                &[(
                    "max by (reason) (sum by (instance, reason) (increase(kvorum_leader_changes_total{job=~\"$job\"}[$__rate_interval])))",
                    "{{reason}}",
                )],
            ),
            panel(
                "Errors",
                "ops",
                &[("sum by (code) (rate(kvorum_errors_total{job=~\"$job\"}[$__rate_interval]))", "{{code}}")],
            ),
        ],
    ),
    (
        "Node $instance",
        &[
            panel(
                "Commands",
                "ops",
                &[(
                    "topk(8, sum by (command) (rate(kvorum_command_duration_seconds_count{instance=~\"$instance\"}[$__rate_interval])))",
                    "{{command}}",
                )],
            ),
            panel(
                "Latency by command, p99",
                "s",
                &[(
                    "histogram_quantile(0.99, sum by (command, le) (rate(kvorum_command_duration_seconds_bucket{instance=~\"$instance\"}[$__rate_interval])))",
                    "{{command}}",
                )],
            ),
            panel(
                "CPU",
                "percentunit",
                &[(
                    "rate(process_cpu_seconds_total{instance=~\"$instance\"}[$__rate_interval])",
                    "{{instance}}",
                )],
            ),
            panel(
                "Memory",
                "bytes",
                &[
                    ("process_resident_memory_bytes{instance=~\"$instance\"}", "{{instance}} resident"),
                    ("kvorum_memory_bytes{instance=~\"$instance\"}", "{{instance}} {{kind}}"),
                ],
            ),
            panel(
                "Disk",
                "bytes",
                &[
                    ("kvorum_disk_free_bytes{instance=~\"$instance\"}", "{{instance}} free"),
                    ("kvorum_storage_bytes{instance=~\"$instance\"}", "{{instance}} {{kind}}"),
                ],
            ),
            panel(
                "Bytes written",
                "Bps",
                &[(
                    "sum by (by) (rate(kvorum_written_bytes_total{instance=~\"$instance\"}[$__rate_interval]))",
                    "{{by}}",
                )],
            ),
            panel(
                "Cache hit ratio",
                "percentunit",
                &[(
                    "sum by (instance) (rate(kvorum_cache_requests_total{instance=~\"$instance\",result=\"hit\"}[$__rate_interval])) / sum by (instance) (rate(kvorum_cache_requests_total{instance=~\"$instance\"}[$__rate_interval]))",
                    "{{instance}}",
                )],
            ),
            panel(
                "Connections",
                "none",
                &[("kvorum_open_connections{instance=~\"$instance\"}", "{{instance}} {{protocol}}")],
            ),
            panel(
                "Network between nodes",
                "Bps",
                &[(
                    "sum by (node, direction) (rate(kvorum_peer_bytes_total{instance=~\"$instance\"}[$__rate_interval]))",
                    "{{node}} {{direction}}",
                )],
            ),
            panel(
                "Write stalls",
                "percentunit",
                &[(
                    "rate(kvorum_write_stall_seconds_total{instance=~\"$instance\"}[$__rate_interval])",
                    "{{instance}}",
                )],
            ),
            panel(
                "HTTP requests",
                "reqps",
                &[(
                    "sum by (route, status) (rate(kvorum_http_request_duration_seconds_count{instance=~\"$instance\"}[$__rate_interval]))",
                    "{{route}} {{status}}",
                )],
            ),
        ],
    ),
    (
        "Namespace $namespace",
        &[
            panel(
                "Commands",
                "ops",
                &[(
                    "sum by (namespace, kind) (rate(kvorum_namespace_operations_total{job=~\"$job\",namespace=~\"$namespace\"}[$__rate_interval]))",
                    "{{namespace}} {{kind}}",
                )],
            ),
            panel(
                "Keyspace miss ratio",
                "percentunit",
                &[(
                    "sum by (namespace) (rate(kvorum_keyspace_misses_total{job=~\"$job\",namespace=~\"$namespace\"}[$__rate_interval])) / (sum by (namespace) (rate(kvorum_keyspace_hits_total{job=~\"$job\",namespace=~\"$namespace\"}[$__rate_interval])) + sum by (namespace) (rate(kvorum_keyspace_misses_total{job=~\"$job\",namespace=~\"$namespace\"}[$__rate_interval])))",
                    "{{namespace}}",
                )],
            ),
            panel(
                "Expired keys",
                "ops",
                &[(
                    "max by (namespace) (rate(kvorum_expired_keys_total{job=~\"$job\",namespace=~\"$namespace\"}[$__rate_interval]))",
                    "{{namespace}}",
                )],
            ),
            panel(
                "Evicted keys",
                "ops",
                &[(
                    "sum by (namespace) (rate(kvorum_evicted_keys_total{job=~\"$job\",namespace=~\"$namespace\"}[$__rate_interval]))",
                    "{{namespace}}",
                )],
            ),
            panel(
                "Keys",
                "none",
                &[(
                    "max by (namespace) (kvorum_namespace_keys{job=~\"$job\",namespace=~\"$namespace\"})",
                    "{{namespace}}",
                )],
            ),
            panel(
                "Bytes on all nodes",
                "bytes",
                &[(
                    "sum by (namespace) (kvorum_namespace_bytes{job=~\"$job\",namespace=~\"$namespace\"})",
                    "{{namespace}}",
                )],
            ),
        ],
    ),
];

/// Generates `ops/grafana.json`, the Grafana dashboard.
pub(super) fn json() -> String {
    let source = json!({ "type": "prometheus", "uid": "${datasource}" });

    // Grafana's grid is 24 units wide. Below the heading of each row, its panels are laid out in two columns.
    let mut panels = Vec::new();
    let mut y = 0;
    for (title, row) in ROWS {
        let id = panels.len() + 1;
        panels.push(json!({ "id": id, "type": "row", "title": title, "collapsed": false, "gridPos": { "x": 0, "y": y, "w": 24, "h": 1 }, "panels": [] }));
        y += 1;
        for (at, Panel { title, unit, queries }) in row.iter().enumerate() {
            let target = |(at, (expression, legend)): (usize, &(&str, &str))| json!({ "refId": char::from(b'A' + at as u8).to_string(), "datasource": source, "expr": expression, "legendFormat": legend });
            panels.push(json!({
                "id": panels.len() + 1,
                "type": "timeseries",
                "title": title,
                "datasource": source,
                "gridPos": { "x": at % 2 * 12, "y": y + at / 2 * 8, "w": 12, "h": 8 },
                "fieldConfig": { "defaults": { "unit": unit, "min": 0 }, "overrides": [] },
                "options": { "tooltip": { "mode": "multi", "sort": "desc" } },
                "targets": queries.iter().enumerate().map(target).collect::<Vec<_>>(),
            }));
        }
        y += row.len().div_ceil(2) * 8;
    }

    let dashboard = json!({
        "title": "Kvorum",
        "uid": "kvorum",
        "schemaVersion": 39,
        "refresh": "30s",
        "time": { "from": "now-1h", "to": "now" },
        "templating": { "list": [
            { "name": "datasource", "type": "datasource", "query": "prometheus" },
            variable("job", "label_values(kvorum_ready, job)", &source),
            variable("instance", "label_values(kvorum_ready{job=~\"$job\"}, instance)", &source),
            variable("namespace", "label_values(kvorum_namespace_keys{job=~\"$job\"}, namespace)", &source),
        ] },
        "panels": panels,
    });
    serde_json::to_string_pretty(&dashboard).unwrap() + "\n"
}

/// Returns a dashboard variable that can select one value, several, or all.
fn variable(name: &str, query: &str, source: &Value) -> Value {
    json!({
        "name": name, "type": "query", "datasource": source, "query": query, "refresh": 2,
        "includeAll": true, "multi": true, "current": { "text": "All", "value": "$__all" },
    })
}
