//! `INFO`.

use crate::base::counters::read;
use crate::base::endpoint::Endpoint;
use crate::base::process;
use crate::shared::Shared;
use crate::status::maxmemory;
use kvorum_model::{Args, CommandSpec, MODULE_VERSION, MODULES, Run, SessionCommand};
use kvorum_node::{Census, NamespaceId, NodeStats, spawn_blocking};
use std::cell::LazyCell;
use std::fmt::Write as _;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The Redis version whose semantics the commands follow.
pub const REDIS_VERSION: &str = "7.4.0";

/// A section's lines, without its heading.
type Section = fn(&SectionInput<'_>, &mut String) -> std::fmt::Result;

/// Sections that appear only if requested by name, or with `all` or `everything`.
const NON_DEFAULT_SECTIONS: [&str; 2] = ["Commandstats", "Latencystats"];

/// The input of each section.
struct SectionInput<'a> {
    shared: &'a Shared,
    /// Gathering these costs more than writing a section that does not need them.
    figures: LazyCell<NodeStats, &'a dyn Fn() -> NodeStats>,
    /// The listener that accepted the requesting client.
    endpoint: Endpoint,
    /// The namespace that the client has selected.
    namespace: NamespaceId,
}

const SECTIONS: &[(&str, Section)] = &[
    ("Server", server),
    ("Clients", clients),
    ("Memory", memory),
    ("Persistence", persistence),
    ("Stats", stats),
    ("Replication", replication),
    ("CPU", cpu),
    ("Modules", modules),
    ("Commandstats", |input, out| input.shared.command_stats.write_commands(out)),
    ("Errorstats", |input, out| input.shared.command_stats.write_errors(out)),
    ("Latencystats", |input, out| input.shared.command_stats.write_times(out)),
    ("Cluster", cluster),
    ("Keyspace", |input, out| keyspace(input, out, true)),
    // Redis has no such section. Named namespaces are not listed under `Keyspace`, where tools expect
    // numbered databases.
    ("Namespaces", |input, out| keyspace(input, out, false)),
];

fn modules(_: &SectionInput<'_>, out: &mut String) -> std::fmt::Result {
    for name in MODULES {
        write!(
            out,
            "module:name={name},ver={MODULE_VERSION},api=1,filters=0,usedby=[],using=[],options=[]\r\n"
        )?;
    }
    Ok(())
}

/// Whether `INFO` with these arguments includes the section `heading`. No argument or `default` selects the
/// default sections, and `all` or `everything` selects all sections.
fn includes_section(args: Args<'_>, heading: &str) -> bool {
    let names = args.from(1);
    let has = |word: &str| names.iter().any(|name| name.eq_ignore_ascii_case(word.as_bytes()));
    let by_default = (names.is_empty() || has("default")) && !NON_DEFAULT_SECTIONS.contains(&heading);
    by_default || has("all") || has("everything") || has(heading)
}

fn reports_keys(args: Args<'_>) -> bool {
    includes_section(args, "Keyspace") || includes_section(args, "Namespaces")
}

/// Returns the text of `INFO` on a thread that may block, after counting the keys if it reports their number.
pub(crate) fn text_blocking(shared: &Shared, namespace: NamespaceId, args: Args<'_>) -> String {
    if reports_keys(args)
        && let Err(error) = shared.node.count_keys()
    {
        tracing::debug!(%error, "cannot count the keys");
    }
    text(shared, Endpoint::Resp, namespace, args)
}

/// Counts the keys if a command reports their number. Counting may block on the disk, so it runs on
/// another thread.
pub(crate) async fn prepare(shared: &Shared, spec: &CommandSpec, args: Args<'_>) {
    let needs_count = match spec.run {
        Run::Session(SessionCommand::Info) => reports_keys(args),
        Run::Session(SessionCommand::MemoryStats) => true,
        _ => false,
    };
    if needs_count {
        count_keys(shared).await;
    }
}

/// Updates the node's stored key counts of all namespaces, which `INFO` and `/metrics` report. Unless that can be done
/// quickly, it runs on a thread that may block.
pub(crate) async fn count_keys(shared: &Shared) {
    if shared.node.count_keys_quickly() {
        return;
    }

    let node = shared.node.clone();
    // If counting fails, the previous key count stays in use.
    if let Ok(Err(error)) = spawn_blocking(move || node.count_keys()).await {
        tracing::debug!(%error, "cannot count the keys");
    }
}

/// Returns the text of `INFO [section …]` for a client of `endpoint` that has selected `namespace`. The node's
/// statistics are gathered only if a requested section needs them.
pub(crate) fn text(shared: &Shared, endpoint: Endpoint, namespace: NamespaceId, args: Args<'_>) -> String {
    let gather = || shared.node.stats();
    let input = SectionInput { shared, figures: LazyCell::new(&gather), endpoint, namespace };

    let mut text = String::new();
    for (heading, section) in SECTIONS {
        if includes_section(args, heading) {
            let gap = if text.is_empty() { "" } else { "\r\n" };
            // Writing to a `String` cannot fail.
            let _ = write!(text, "{gap}# {heading}\r\n");
            let _ = section(&input, &mut text);
        }
    }
    text
}

/// Writes the `Server` section of `INFO`.
fn server(input: &SectionInput<'_>, out: &mut String) -> std::fmt::Result {
    let shared = input.shared;
    let uptime = crate::base::time::now().duration_since(shared.started);
    write!(out, "redis_version:{REDIS_VERSION}\r\nkvorum_version:{}\r\n", env!("CARGO_PKG_VERSION"))?;

    let mode = input.endpoint.redis_mode();
    write!(out, "redis_mode:{mode}\r\nos:{} {}\r\n", std::env::consts::OS, std::env::consts::ARCH)?;
    write!(
        out,
        "arch_bits:{}\r\nprocess_id:{}\r\nrun_id:{}\r\n",
        usize::BITS,
        std::process::id(),
        shared.run_id
    )?;

    write!(out, "tcp_port:{}\r\n", shared.resp_address().port())?;
    if let Some(http) = shared.settings().http {
        write!(out, "http_port:{}\r\n", http.port())?;
    }
    write!(out, "network_threads:{}\r\n", shared.settings().threads)?;
    write!(out, "network_threads_active:{}\r\n", shared.threads.active())?;
    write!(out, "uptime_in_seconds:{}\r\nuptime_in_days:{}\r\n", uptime.as_secs(), uptime.as_secs() / 86_400)
}

/// Writes the `Clients` section of `INFO`.
fn clients(input: &SectionInput<'_>, out: &mut String) -> std::fmt::Result {
    let shared = input.shared;
    let clients = shared.clients.list();
    let watched = || clients.iter().map(|client| client.watched.load(Relaxed));
    let paused = clients.iter().filter(|client| client.blocked.is_paused()).count();

    // `list` has only the connections of the Redis protocol, whereas `count` includes those of HTTP.
    for (name, value) in [
        ("connected_clients", clients.len()),
        ("http_connections", shared.clients.count().saturating_sub(clients.len())),
        ("maxclients", shared.settings().max_clients),
        ("blocked_clients", shared.wait_queues.clients() + paused),
        ("total_blocking_keys", shared.wait_queues.keys()),
        ("pubsub_clients", clients.iter().filter(|client| client.is_subscriber()).count()),
        ("tracking_clients", shared.tracking_table.counts()[0]),
        ("watching_clients", watched().filter(|keys| *keys > 0).count()),
        ("total_watched_keys", watched().sum()),
    ] {
        write!(out, "{name}:{value}\r\n")?;
    }
    Ok(())
}

/// Writes the `Memory` section of `INFO`. The `maxmemory` fields describe the client's selected namespace.
fn memory(input: &SectionInput<'_>, out: &mut String) -> std::fmt::Result {
    let shared = input.shared;
    let resident = process::resident_bytes();
    write!(out, "used_memory:{resident}\r\nused_memory_human:{}\r\n", human(resident))?;
    write!(out, "used_memory_rss:{resident}\r\nused_memory_rss_human:{}\r\n", human(resident))?;

    let peak = process::peak_bytes();
    let total = process::machine_bytes();
    write!(out, "used_memory_peak:{peak}\r\nused_memory_peak_human:{}\r\n", human(peak))?;
    write!(out, "total_system_memory:{total}\r\ntotal_system_memory_human:{}\r\n", human(total))?;
    // The allocator does not report what it retains, so all resident memory counts as used.
    write!(out, "mem_fragmentation_ratio:1.00\r\nmem_allocator:{}\r\n", shared.settings().allocator)?;

    let budget = shared.node.settings().memory_bytes;
    write!(out, "memory_budget:{budget}\r\nmemory_budget_human:{}\r\n", human(budget))?;
    write!(out, "mem_clients_normal:{}\r\n", shared.memory.held_bytes())?;
    write!(out, "number_of_cached_scripts:{}\r\n", shared.node.cached_scripts())?;

    let (limit, policy) = maxmemory::of(shared, input.namespace);
    let shown = if limit == 0 { "0B".to_owned() } else { human(limit) };
    write!(out, "maxmemory:{limit}\r\nmaxmemory_human:{shown}\r\n")?;
    let used = shared.node.namespaces().used_bytes(shared.node.current(input.namespace));
    write!(out, "maxmemory_policy:{}\r\nmaxmemory_used:{used}\r\n", policy.name())
}

/// Writes the `Persistence` section of `INFO`. Redis' `rdb` fields describe the node's saves, and its `aof` fields the
/// write-ahead log. A duration is -1 if there is none.
fn persistence(input: &SectionInput<'_>, out: &mut String) -> std::fmt::Result {
    let shared = input.shared;
    let figures = &input.figures;
    write!(out, "loading:0\r\nasync_loading:0\r\n")?;

    let saves = &figures.saves;
    let status = if saves.last_failed { "err" } else { "ok" };
    let seconds =
        |time: Option<Duration>| time.map_or(-1, |time| i64::try_from(time.as_secs()).unwrap_or(-1));
    write!(out, "rdb_changes_since_last_save:{}\r\n", saves.changes)?;
    write!(out, "rdb_bgsave_in_progress:{}\r\n", u8::from(saves.running.is_some()))?;
    write!(out, "rdb_last_save_time:{}\r\nrdb_last_bgsave_status:{status}\r\n", saves.last_ms / 1000)?;
    write!(out, "rdb_last_bgsave_time_sec:{}\r\n", seconds(saves.last_took))?;
    write!(out, "rdb_current_bgsave_time_sec:{}\r\nrdb_saves:{}\r\n", seconds(saves.running), saves.saves)?;

    write!(out, "backup_in_progress:{}\r\n", u8::from(saves.streaming))?;
    write!(out, "aof_enabled:{}\r\n", u8::from(shared.settings().is_append_only()))?;
    write!(out, "aof_rewrite_in_progress:0\r\naof_last_bgrewrite_status:ok\r\n")?;
    write!(out, "durability:{}\r\n", kvorum_node::durability_name(shared.node.durability()))?;
    for (name, value) in &figures.engine {
        write!(out, "engine_{name}:{value}\r\n")?;
    }
    Ok(())
}

/// Writes the `Stats` section of `INFO`.
fn stats(input: &SectionInput<'_>, out: &mut String) -> std::fmt::Result {
    let shared = input.shared;
    let counters = &shared.counters;
    for (name, counter) in [
        ("total_connections_received", &counters.connections),
        ("total_commands_processed", &counters.commands),
        ("total_http_requests", &counters.requests),
        ("total_net_input_bytes", &counters.input_bytes),
        ("total_net_output_bytes", &counters.output_bytes),
        ("rejected_connections", &counters.refused),
        ("client_query_buffer_limit_disconnections", &counters.closed_long_command),
        ("client_output_buffer_limit_disconnections", &counters.closed_over_limit),
        ("cold_reads", &counters.cold_reads),
    ] {
        write!(out, "{name}:{}\r\n", read(counter))?;
    }
    write!(out, "unknown_outcomes:{}\r\n", shared.command_stats.unknown_outcomes.count())?;

    let totals = shared.command_stats.totals();
    write!(out, "keyspace_hits:{}\r\nkeyspace_misses:{}\r\n", totals.hits, totals.misses)?;
    write!(out, "total_error_replies:{}\r\n", shared.command_stats.errors().values().sum::<u64>())?;

    let pubsub = shared.node.pubsub().stats();
    write!(out, "pubsub_channels:{}\r\npubsub_patterns:{}\r\n", pubsub.channels, pubsub.patterns)?;
    write!(out, "pubsubshard_channels:{}\r\n", pubsub.shard_channels)?;
    // `counts` returns the number of tracking clients, and then that of the tracked keys.
    write!(out, "tracking_total_keys:{}\r\n", shared.tracking_table.counts()[1])?;
    let [items, prefixes] = shared.tracking_table.entries();
    write!(out, "tracking_total_items:{items}\r\ntracking_total_prefixes:{prefixes}\r\n")?;

    for (name, count) in shared.acl.log.totals() {
        write!(out, "acl_access_denied_{name}:{count}\r\n")?;
    }

    write!(out, "failed_logins:{}\r\n", shared.logins.failed())?;
    write!(out, "instantaneous_ops_per_sec:{}\r\n", shared.rate.per_second())?;
    let figures = &input.figures;
    write!(out, "expired_keys:{}\r\nevicted_keys:{}\r\n", figures.expired_keys, figures.evicted_keys)
}

/// Writes the `Replication` section of `INFO`. The node presents itself as a master without replicas, except on the
/// replica listener, where it poses as a replica of its own main listener. The store's id and visible sequence number
/// stand in for Redis' replication id and offset.
fn replication(input: &SectionInput<'_>, out: &mut String) -> std::fmt::Result {
    let offset = input.figures.engine.iter().find(|(name, _)| *name == "visible_sequence");
    if input.endpoint == Endpoint::RespReplica {
        let settings = input.shared.settings();
        let (host, port) = settings.advertised(settings.resp);
        write!(out, "role:slave\r\nmaster_host:{host}\r\nmaster_port:{port}\r\nmaster_link_status:up\r\n")?;
        write!(out, "master_sync_in_progress:0\r\nslave_read_only:0\r\n")?;
    } else {
        write!(out, "role:master\r\n")?;
    }

    write!(out, "connected_slaves:0\r\nmaster_failover_state:no-failover\r\n")?;
    // Redis' replication id has 40 digits, a store's id 32.
    write!(out, "master_replid:{:0<40}\r\nmaster_replid2:{:0<40}\r\n", input.figures.store_id, "")?;
    write!(
        out,
        "master_repl_offset:{}\r\nsecond_repl_offset:-1\r\n",
        offset.map_or(0, |(_, sequence)| *sequence)
    )
}

fn cpu(_: &SectionInput<'_>, out: &mut String) -> std::fmt::Result {
    let Some((user, system)) = process::cpu_seconds() else { return Ok(()) };
    write!(out, "used_cpu_sys:{system:.2}\r\nused_cpu_user:{user:.2}\r\n")
}

/// Writes the `Cluster` section of `INFO`. `cluster_enabled` says whether the client uses the listener for Redis
/// Cluster clients, not whether the node belongs to a cluster.
fn cluster(input: &SectionInput<'_>, out: &mut String) -> std::fmt::Result {
    let figures = &input.figures;
    let enabled = u8::from(input.endpoint == Endpoint::RespCluster);
    if let Some(status) = input.shared.node.cluster_summary() {
        let up = status.nodes.iter().filter(|node| node.state == "up" && node.reachable).count();
        write!(out, "cluster_id:{}\r\ncluster_map_version:{}\r\n", status.cluster, status.version)?;
        write!(out, "cluster_control_leader:{}\r\n", status.control.as_deref().unwrap_or_default())?;
        write!(out, "cluster_nodes:{}\r\ncluster_nodes_up:{up}\r\n", status.nodes.len())?;

        let shards = status.count_shards(|_| true);
        let led = status.count_shards(|group| group.led);
        write!(out, "cluster_shards:{shards}\r\ncluster_shards_led:{led}\r\n")?;
        write!(
            out,
            "cluster_groups:{}\r\ncluster_version:{}\r\n",
            status.groups.len(),
            status.upgrade.version
        )?;
    }

    // Report the same result as `/readyz`, for load balancers that check health over the Redis protocol.
    let is_ready = !input.shared.shutdown.is_imminent() && input.shared.node.unready().is_none();
    write!(out, "kvorum_ready:{}\r\n", u8::from(is_ready))?;
    write!(out, "cluster_enabled:{enabled}\r\nstore_id:{}\r\nepoch:{}\r\n", figures.store_id, figures.epoch)
}

/// Writes the key counts of the numbered databases if `numbered` is set, and otherwise those of the named
/// namespaces.
fn keyspace(input: &SectionInput<'_>, out: &mut String, numbered: bool) -> std::fmt::Result {
    for (namespace, name, census) in input.shared.node.censuses() {
        let Census { keys, expires, mean_ttl_ms } = census;
        match namespace.number() {
            _ if keys == 0 => continue,
            Some(number) if numbered => write!(out, "db{number}")?,
            None if !numbered => write!(out, "namespace_{name}")?,
            _ => continue,
        }
        write!(out, ":keys={keys},expires={expires},avg_ttl={mean_ttl_ms}\r\n")?;
    }
    Ok(())
}

/// Formats a size as Redis does in `INFO`, such as `1.50M`, in powers of 1024.
fn human(bytes: u64) -> String {
    let mut value = bytes as f64;
    let mut unit = "B";
    for larger in ["K", "M", "G", "T"] {
        if value < 1024.0 {
            break;
        }
        value /= 1024.0;
        unit = larger;
    }
    format!("{value:.2}{unit}")
}
