//! Deprecated metric names. They are exported alongside the new ones, so that dashboards keep working.

use super::table::{Kind, Sources, Value};
use super::text::Text;
use crate::base::counters::read;
use crate::base::process;

/// Deprecated names, without `kvorum_`, and their replacements. An empty replacement marks an internal metric
/// for engine developers.
pub(super) const FORMER: &[(&str, &str)] = &[
    ("connections_refused", "connections_rejected_total"),
    ("http_requests", "http_request_duration_seconds_count"),
    ("cold_reads", "disk_read_duration_seconds_count"),
    ("pubsub_lost_messages", "pubsub_messages_lost_total"),
    ("failed_logins", "login_failures_total"),
    ("clients", "open_connections"),
    ("clients_bytes", "memory_bytes{kind=\"clients\"}"),
    ("resident_bytes", "process_resident_memory_bytes"),
    ("cpu_user_seconds", "process_cpu_seconds_total"),
    ("cpu_system_seconds", "process_cpu_seconds_total"),
    ("uptime_seconds", "process_start_time_seconds"),
    ("keys_estimate", "namespace_keys"),
    ("clock_difference_milliseconds", "clock_difference_seconds"),
    ("cluster_shards", "shards"),
    ("cluster_shards_led", "shards{state=\"led\"}"),
    ("available_writes_superseded", "superseded_writes_total"),
    ("available_entries_repaired", "repaired_entries_total{by=\"read\"}"),
    ("available_entries_compared_and_moved", "repaired_entries_total{by=\"comparison\"}"),
    ("available_versions_refused_ahead", "versions_refused_total"),
    ("available_hints_kept", "hints_total{outcome=\"kept\"}"),
    ("available_hints_delivered", "hints_total{outcome=\"delivered\"}"),
    ("available_hints_dropped", "hints_total{outcome=\"dropped\"}"),
    ("available_hint_bytes", "hints_bytes"),
    ("available_namespaces_rebuilding", "namespaces_rebuilding"),
    ("engine_poisoned", "read_only"),
    ("engine_cache_misses", "cache_misses_total"),
    ("engine_user_bytes", "written_bytes_total{by=\"clients\"}"),
    ("engine_log_written_bytes", "written_bytes_total{by=\"wal\"}"),
    ("engine_flushed_bytes", "written_bytes_total{by=\"flushes\"}"),
    ("engine_flushes", "flushes_total"),
    ("engine_compactions", "compactions_total"),
    ("engine_compaction_read_bytes", "compaction_bytes_total{direction=\"read\"}"),
    ("engine_compaction_written_bytes", "compaction_bytes_total{direction=\"written\"}"),
    ("engine_compaction_debt_bytes", "compaction_pending_bytes"),
    ("engine_memtable_bytes", "memory_bytes{kind=\"memtable\"}"),
    ("engine_pinned_bytes", "memory_bytes{kind=\"pinned\"}"),
    ("engine_cache_bytes", "memory_bytes{kind=\"cache\"}"),
    ("engine_table_bytes", "storage_bytes{kind=\"tables\"}"),
    ("engine_blob_bytes", "storage_bytes{kind=\"blobs\"}"),
    ("engine_dead_blob_bytes", "storage_bytes{kind=\"dead_blobs\"}"),
    ("engine_wal_bytes", "storage_bytes{kind=\"wal\"}"),
    ("engine_level_0_bytes", "level_bytes{level=\"0\"}"),
    ("engine_level_1_bytes", "level_bytes{level=\"1\"}"),
    ("engine_level_2_bytes", "level_bytes{level=\"2\"}"),
    ("engine_level_3_bytes", "level_bytes{level=\"3\"}"),
    ("engine_level_4_bytes", "level_bytes{level=\"4\"}"),
    ("engine_level_5_bytes", "level_bytes{level=\"5\"}"),
    ("engine_level_6_bytes", "level_bytes{level=\"6\"}"),
    ("engine_longest_pause_microseconds", "write_stall_seconds_total"),
    ("engine_refused_writes", "write_stall_seconds_total"),
    ("engine_background_wait_microseconds", ""),
    ("engine_batches", ""),
    ("engine_compaction_dropped_entries", ""),
    ("engine_compaction_moves", ""),
    ("engine_entries", ""),
    ("engine_late_entries", ""),
    ("engine_oldest_snapshot_seconds", ""),
    ("engine_read_amplification_milli", ""),
    ("engine_read_sources_max", ""),
    ("engine_retracts", ""),
    ("engine_settled_bytes", ""),
    ("engine_snapshots", ""),
    ("engine_space_amplification_milli", ""),
    ("engine_synced_sequence", ""),
    ("engine_tables", ""),
    ("engine_trees", ""),
    ("engine_visible_sequence", ""),
    ("engine_wal_pinned_from_sequence", ""),
    ("engine_wal_segments", ""),
    ("engine_write_amplification_milli", ""),
];

/// Writes the metrics under their deprecated names.
pub(super) fn write(from: &Sources<'_>, text: &mut Text) {
    let mut put = |name: &str, kind, value: Value| {
        let replacement =
            FORMER.iter().find(|(former, _)| *former == name).map_or("", |(_, replacement)| *replacement);
        let help = match replacement {
            "" => "An internal metric of the storage engine".to_owned(),
            _ if replacement.starts_with("process_") => format!("Deprecated, now {replacement}"),
            _ => format!("Deprecated, now kvorum_{replacement}"),
        };

        let name = format!("kvorum_{name}");
        text.head(&name, kind, &help);
        text.sample(&name, kind, &[], &value);
    };

    let counters = &from.shared.counters;
    put("connections_refused", Kind::Counter, read(&counters.refused).into());
    put("http_requests", Kind::Counter, read(&counters.requests).into());
    put("cold_reads", Kind::Counter, read(&counters.cold_reads).into());
    if let Some((user, system)) = process::cpu_seconds() {
        put("cpu_user_seconds", Kind::Counter, user.into());
        put("cpu_system_seconds", Kind::Counter, system.into());
    }

    for (name, value) in gauges(from) {
        put(name, Kind::Gauge, value.into());
    }
    for (group, figures) in [("available", &from.node.available), ("engine", &from.node.engine)] {
        for (name, value) in figures {
            put(&format!("{group}_{name}"), Kind::Gauge, (*value).into());
        }
    }
}

/// Returns the deprecated names and the values of the gauges about clients, the process and the cluster.
fn gauges(from: &Sources<'_>) -> Vec<(&'static str, u64)> {
    let namespaces = from.node.namespaces.iter();
    // A namespace whose keys have not been counted (it has no census) contributes its estimate.
    let keys =
        namespaces.map(|namespace| namespace.census.map_or(namespace.keys_estimate, |census| census.keys));
    let mut all = vec![
        ("pubsub_lost_messages", from.pubsub.lost),
        ("failed_logins", from.shared.logins.failed()),
        ("clients", from.shared.clients.count() as u64),
        ("clients_bytes", from.shared.memory.held_bytes()),
        ("resident_bytes", process::resident_bytes()),
        ("uptime_seconds", from.node.uptime.as_secs()),
        ("keys_estimate", keys.sum()),
    ];

    if let Some(cluster) = &from.cluster {
        let this_node = cluster.nodes.iter().find(|node| node.id == cluster.me);
        let clock_difference_ms = this_node.and_then(|node| node.clock_ahead_ms).map_or(0, i64::unsigned_abs);
        let led = cluster.count_shards(|group| group.led);
        all.extend([
            ("clock_difference_milliseconds", clock_difference_ms),
            ("cluster_shards", cluster.count_shards(|_| true) as u64),
            ("cluster_shards_led", led as u64),
        ]);
    }
    all
}
