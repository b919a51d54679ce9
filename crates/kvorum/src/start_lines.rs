//! The startup message of a node: lines on standard output, or the event `ready` in a JSON log.

use crate::settings::{Settings, show_bytes};
use crate::{log, slow_disk};
use kvorum_node::{Bootstrap, ClusterSettings, Durability, Node};
use kvorum_server::{Bound, ConsoleAccess};
use std::io::{IsTerminal as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Instant;
use tracing::Level;

/// The addresses, data directory and other facts determined at startup.
pub(crate) struct StartLines {
    /// The lines of the startup message: a fact such as an address, and a hint for the user on what to try
    /// next.
    facts: Vec<(String, String)>,
    durability: Durability,
    is_json: bool,
}

impl StartLines {
    /// Collects the facts of the startup message. For a standalone node on a terminal with synced durability, this
    /// includes timing a few syncs, to warn about a slow disk.
    pub(crate) fn of(
        settings: &Settings,
        max_clients: usize,
        bound: &Bound,
        cluster: Option<&ClusterSettings>,
        node: &Node,
    ) -> StartLines {
        let has_tls = settings.tls_certificate.is_some();
        let mut facts = vec![(format!("kvorum {}", env!("CARGO_PKG_VERSION")), String::new())];
        facts.extend(client_addresses(bound, has_tls, settings.console));
        facts.extend(cluster.map(peers));

        let mut add = |fact: String| facts.push((fact, String::new()));
        if max_clients < settings.max_clients {
            add(format!(
                "clients {max_clients} at most, not {}: the system allows too few open files (ulimit -Hn)",
                settings.max_clients
            ));
        }

        let memory = show_bytes(node.settings().memory_bytes);
        let memory_origin = if settings.memory.is_none() {
            ", based on this machine's limit: --memory changes it"
        } else {
            ""
        };
        add(format!("data {} (memory {memory}{memory_origin})", settings.data.display()));

        let is_development = cluster.is_none() && std::io::stdout().is_terminal();
        if is_development
            && settings.durability == Durability::Synced
            && let Some(advice) = slow_disk::advice(&settings.data)
        {
            add(advice);
        }

        let is_json = settings.log_format == log::Format::Json;
        StartLines { facts, durability: settings.durability, is_json }
    }

    /// Reports that the node has started. Returns whether it is ready.
    pub(crate) fn say(&self, node: &Node, began: Instant) -> bool {
        self.report(node, began, self.is_json)
    }

    /// Like [`StartLines::say`], but always as one line of the log.
    pub(crate) fn log_start(&self, node: &Node, began: Instant) -> bool {
        self.report(node, began, true)
    }

    /// Reports the start, and why the node is not ready if it is not: in the log if `is_logged`, otherwise on standard
    /// output. Returns whether the node is ready.
    fn report(&self, node: &Node, began: Instant, is_logged: bool) -> bool {
        let elapsed_ms = began.elapsed().as_millis();
        let problem = node.unready();
        let (event, state) = match &problem {
            None => ("ready", format!("ready in {elapsed_ms} ms")),
            Some(problem) => {
                ("started", format!("started in {elapsed_ms} ms, not ready yet: {}", problem.text))
            }
        };

        if is_logged {
            self.log(event, &state);
        } else {
            // Standard output may be a full disk, or closed. The node serves regardless.
            let _ = self.print(&state);
        }
        problem.is_none()
    }

    /// Reports that the node has become ready.
    pub(crate) fn say_ready(&self, began: Instant) {
        let state = format!("ready in {} ms", began.elapsed().as_millis());
        if self.is_json {
            return self.log("ready", &state);
        }
        let _ = writeln!(std::io::stdout(), "{state}");
    }

    fn log(&self, event: &'static str, state: &str) {
        let facts: Vec<_> = self.facts.iter().map(|(fact, _)| fact.as_str()).collect();
        log::tell(Level::INFO, event, format!("{state}; {}", facts.join("; ")));
    }

    /// Prints the startup message on standard output. `state` is the line that says whether the node is ready.
    fn print(&self, state: &str) -> std::io::Result<()> {
        let mut out = std::io::stdout().lock();
        for (fact, hint) in &self.facts {
            let separator = if hint.is_empty() { "" } else { "   " };
            writeln!(out, "{fact}{separator}{hint}")?;
        }
        writeln!(out, "{state}")?;

        let durability = match self.durability {
            Durability::Synced => {
                "synced: survives power loss; --durability written ≈ Redis everysec, faster"
            }
            Durability::Written => {
                "written: survives a killed process, power loss may take the last second; --durability synced loses nothing"
            }
            Durability::Buffered => {
                "buffered: a killed process loses buffered writes; --durability synced loses nothing"
            }
        };
        writeln!(out, "durability {durability}")?;
        writeln!(out, "stop with Ctrl-C")?;
        out.flush()
    }
}

/// Returns the lines of the startup message that list the client addresses, each with a hint on how to
/// connect.
fn client_addresses(bound: &Bound, has_tls: bool, console: ConsoleAccess) -> Vec<(String, String)> {
    let (tls, scheme) = if has_tls { ("--tls ", "https") } else { ("", "http") };
    let resp = bound.resp_address();
    let mut client_addresses =
        vec![(format!("resp {resp}"), format!("try: redis-cli {tls}-h {} -p {}", resp.ip(), resp.port()))];

    if let Some(cluster) = bound.resp_cluster_address() {
        let hint = format!("try: redis-cli {tls}-c -h {} -p {}", cluster.ip(), cluster.port());
        client_addresses.push((format!("resp-cluster {cluster}"), hint));
    }
    if let Some(replica) = bound.resp_replica_address() {
        let hint = format!("try: redis-cli {tls}-h {} -p {} ROLE", replica.ip(), replica.port());
        client_addresses.push((format!("resp-replica {replica}"), hint));
    }
    if let Some(sentinel) = bound.sentinel_address() {
        let hint =
            format!("try: redis-cli {tls}-h {} -p {} SENTINEL MASTERS", sentinel.ip(), sentinel.port());
        client_addresses.push((format!("sentinel {sentinel}"), hint));
    }

    if let Some(http) = bound.http_address() {
        client_addresses.push((format!("http {http}"), format!("try: curl {scheme}://{http}/healthz")));
        if console != ConsoleAccess::Off {
            client_addresses
                .push((format!("console {scheme}://{}/console", reached_at(http)), String::new()));
        }
    }
    client_addresses
}

/// Returns the line of the startup message about the address at which other nodes reach this one.
fn peers(cluster: &ClusterSettings) -> (String, String) {
    let peer = cluster.listener.address();
    let name = &cluster.name;
    let membership = match &cluster.bootstrap {
        Bootstrap::Alone | Bootstrap::FromStore => "of a cluster that others may join".to_owned(),
        Bootstrap::Peers(peers) => format!("of {} nodes", peers.len()),
        Bootstrap::Join(address) => format!("of the cluster of {address}"),
    };
    (format!("peer {peer}"), format!("node {name} {membership}"))
}

/// The address by which a browser on this machine reaches a listener.
fn reached_at(listener: SocketAddr) -> SocketAddr {
    let reachable_ip: IpAddr = match listener.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(reachable_ip, listener.port())
}
