//! `/v1/status`: a node's identity, its current load and its problems. It also works on a standalone node,
//! which has no `/v1/cluster`.

use crate::base::process;
use crate::http::answer::ShortResponse;
use crate::http::body::Body;
use crate::http::other_nodes;
use crate::http::query::Query;
use crate::shared::Shared;
use crate::status::history::{LatestPoint, last};
use hyper::{Response, StatusCode};
use kvorum_node::{ClusterStatus, Mode, NamespaceStats, Problem};
use serde::Serialize;
use serde_json::{Value, json};
use std::sync::LazyLock;

/// The default replication factor of a leaderless ("available") namespace.
const COPIES_DEFAULT: usize = 3;

/// The number of cores. It is cached because determining it reads several cgroup files.
static CORES: LazyLock<usize> =
    LazyLock::new(|| std::thread::available_parallelism().map_or(1, std::num::NonZero::get));

/// The response for `scope=cluster`. An open console polls it constantly, so its largest part is serialized
/// directly rather than through a [`Value`].
#[derive(Serialize)]
struct OfCluster<'a> {
    #[serde(flatten)]
    own: &'a Value,
    nodes: Vec<&'a Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster: Option<ClusterStatus>,
}

/// `GET /v1/status`; `scope=cluster` adds the state of the cluster and the status of each node.
pub(crate) async fn answer(shared: &Shared, query: &Query) -> Result<Response<Body>, ShortResponse> {
    let is_for_cluster = other_nodes::is_for_cluster(query)?;
    let own = &own(shared);
    if !is_for_cluster {
        return Ok(ShortResponse::json(StatusCode::OK, own).into_response());
    }

    let (others, silent) = other_nodes::ask(shared, &json!({ "ask": "status" })).await;
    let nodes = [own].into_iter().chain(&others).chain(&silent).collect();
    let status = OfCluster { own, nodes, cluster: shared.node.cluster_status() };
    Ok(ShortResponse::json(StatusCode::OK, &status).into_response())
}

/// Returns the status of this node. Reading the latest metrics also marks them as requested, which lets the background
/// task count the keys again.
pub(crate) fn own(shared: &Shared) -> Value {
    let node = &shared.node;
    let (problems, cluster) = node.problems_and_cluster();
    let latest = shared.history.latest();
    let measures = node.measures();
    let store = &measures.store;
    let settings = shared.settings();
    // The most recent value of a time series in the history of the node's metrics.
    let now = |name: &str| number(last(&latest, name));

    json!({
        "node": node.name(),
        "version": env!("CARGO_PKG_VERSION"),
        "mode": if node.is_standalone() { "standalone" } else { "replicated" },
        "resp_port": settings.resp.port(),
        "time": node.now_ms(),
        "ready": !shared.shutdown.is_imminent()
            && !problems.iter().any(Problem::is_unready),
        "uptime_seconds": shared.started.elapsed().as_secs(),
        "durability": kvorum_node::durability_name(node.durability()),
        "rates": {
            "commands": now("commands"), "reads": now("reads"), "writes": now("writes"), "errors": now("errors"),
            "http_requests": now("http_requests"), "input_bytes": now("input_bytes"), "output_bytes": now("output_bytes"),
        },
        "latencies": {
            "command": { "p50": now("command_p50"), "p99": now("command_p99"), "p999": now("command_p999") },
            "commit": { "p50": now("commit_p50"), "p99": now("commit_p99"), "p999": now("commit_p999") },
            "log_sync": { "p50": now("log_sync_p50"), "p99": now("log_sync_p99"), "p999": now("log_sync_p999") },
            "disk_read": { "p99": now("disk_read_p99") },
        },
        "cpu": { "used": now("cpu"), "cores": *CORES },
        "memory": {
            "budget": node.settings().memory_bytes, "resident": process::resident_bytes(), "memtable": store.memtable_bytes,
            "cache": store.cache_bytes, "pinned": store.pinned_bytes, "clients": shared.memory.held_bytes(),
        },
        "disk": disk(&measures),
        "connections": {
            "resp": shared.clients.list().len(), "http": shared.clients.http_count(), "max": settings.max_clients,
        },
        "namespaces": namespaces(shared, cluster.as_ref(), &latest),
        "standbys": node.links(),
        "problems": problems,
        "operations": node.running_operations(cluster.as_ref()),
    })
}

/// Converts a number to JSON, with no decimal point for whole numbers and null for an unknown value.
pub(crate) fn number(value: Option<f64>) -> Value {
    match value.filter(|value| value.is_finite()) {
        Some(whole) if whole.fract() == 0.0 && whole >= 0.0 => (whole as u64).into(),
        Some(value) => value.into(),
        None => Value::Null,
    }
}

/// Describes the free disk space and the space in use, by kind of file, in bytes.
fn disk(measures: &kvorum_node::NodeMetrics) -> Value {
    let store = &measures.store;
    let files = &measures.other_files;
    let log_bytes = store.wal_bytes + store.wal_next_bytes;

    json!({
        "free": measures.disk_free_bytes,
        "used": store.table_bytes + store.blob_bytes + log_bytes + store.obsolete_bytes + files.bytes(),
        "tables": store.table_bytes,
        "blobs": store.blob_bytes,
        "log": log_bytes,
        "checkpoints": files.checkpoint_bytes,
        "ballast": files.ballast_bytes,
        "other": files.other_bytes + store.obsolete_bytes,
    })
}

/// Describes the namespaces in use, each with the share of its key count that is attributed to this node.
fn namespaces(shared: &Shared, cluster: Option<&ClusterStatus>, latest: &LatestPoint) -> Vec<Value> {
    let all = shared.node.stats().namespaces;
    let lookups = shared.command_stats.namespaces(&shared.node, &all);

    let row = |stats: &NamespaceStats| {
        let lookups = lookups.get(&stats.name);
        // The census is the last count of the keys, if there has been one.
        let keys = stats.census.map_or(stats.keys_estimate, |census| census.keys);
        // Replicas store the same keys, so each node reports only a fraction, and the nodes' numbers add up.
        let part = cluster.map_or(1.0, |cluster| own_part(shared, cluster, stats));
        let rates = latest.namespaces.get(&stats.name);
        json!({
            "name": stats.name,
            "keys": (keys as f64 * part).round() as u64,
            "bytes": stats.bytes,
            "reads": number(rates.map(|[reads, _]| *reads)),
            "writes": number(rates.map(|[_, writes]| *writes)),
            "used_bytes": stats.used_bytes,
            "hits": lookups.map(|counts| counts.hits),
            "misses": lookups.map(|counts| counts.misses),
            "evicted": stats.evicted,
            "history_bytes": stats.history.map(|(bytes, _)| bytes),
            "history_seconds": stats.history.map(|(_, age)| age.as_secs()),
        })
    };
    all.iter().map(row).collect()
}

/// Returns the fraction of the keys stored on this node that count as its own, so that the sum over all nodes
/// equals the size of the namespace. It counts the keys of the shards that it leads or, in a leaderless
/// namespace, its keys divided by the number of replicas.
fn own_part(shared: &Shared, cluster: &ClusterStatus, namespace: &NamespaceStats) -> f64 {
    if namespace.namespace.mode() == Mode::Available {
        let known = shared.node.namespaces().get(namespace.name.as_bytes());
        let copies = known.and_then(|known| known.settings.replication).map_or(COPIES_DEFAULT, usize::from);
        return 1.0 / copies.min(cluster.nodes.len()).max(1) as f64;
    }

    let own_name = shared.node.name();
    let local_shards =
        cluster.shards.iter().filter(|shard| shard.namespace == namespace.name && shard.here.is_some());
    let mut stored = 0_u32;
    let mut led = 0_u32;
    for shard in local_shards {
        stored += 1;
        led += u32::from(shard.leader.as_deref() == own_name);
    }
    if stored == 0 { 1.0 } else { f64::from(led) / f64::from(stored) }
}
