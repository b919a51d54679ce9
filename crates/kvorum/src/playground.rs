//! `kvorum playground`: a cluster in one process, on free ports, whose data is deleted on exit.

use crate::serve::{stop_on_signals, stop_when_removed};
use crate::{allocator, log, open_files};
use kvorum_node::{Bootstrap, ClusterSettings, ClusterStatus, Node, NodeSettings, PeerListener};
use kvorum_server::{LogLevel, Server, ServerSettings, ShutdownHandle};
use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::thread::JoinHandle;
use std::time::Duration;

/// The maximum number of nodes in a playground.
pub(crate) const NODES_MAX: usize = 9;

/// The memory budget of each node.
const MEMORY_BYTES: u64 = 64 << 20;

/// How long the nodes may take to form a cluster.
const LED_WITHIN: Duration = Duration::from_secs(60);

/// The interval at which startup progress is checked.
const PROGRESS_EVERY: Duration = Duration::from_secs(1);

/// A node of the playground.
struct Running {
    name: String,
    node: Node,
    resp: SocketAddr,
    cluster_address: SocketAddr,
    http: SocketAddr,
    serving: JoinHandle<Result<(), String>>,
}

/// Runs a cluster of `nodes` nodes in this process until it is stopped. They listen on free loopback ports, and keep their
/// data in a temporary directory. If the server of one fails, all stop.
pub(crate) fn playground(nodes: usize) -> Result<(), String> {
    log::start(LogLevel::Error, log::Format::Text);
    say(&format!("starting a cluster of {nodes} nodes …"));
    let folder = tempfile::Builder::new().prefix("kvorum-playground-").tempdir();
    let folder = folder.map_err(|error| format!("cannot create a data directory: {error}"))?;

    // All peer ports are bound first, because each node needs the addresses of all to bootstrap the cluster.
    let any_port = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let bind =
        |_| PeerListener::bind(any_port).map_err(|error| format!("cannot listen for other nodes: {error}"));
    let listeners = (0..nodes).map(bind).collect::<Result<Vec<_>, _>>()?;
    let named = |(index, listener): (usize, &PeerListener)| {
        (format!("n{}", index + 1), listener.address().to_string())
    };
    let peers: Vec<_> = listeners.iter().enumerate().map(named).collect();

    let server = server_settings(any_port, nodes);
    let mut bound = Vec::with_capacity(nodes);
    for _ in 0..nodes {
        let listening = Server::bind(&server).map_err(|error| error.to_string())?;
        // All nodes share the log of the process.
        listening.live_settings().log_with(log::set_level);
        bound.push(listening);
    }

    let shutdown_handles: Vec<ShutdownHandle> =
        bound.iter().map(kvorum_server::Bound::shutdown_handle).collect();
    stop_on_signals(shutdown_handles.clone())?;

    let mut running = Vec::with_capacity(nodes);
    for (((name, _), listener), bound) in peers.iter().zip(listeners).zip(bound) {
        let resp = bound.resp_address();
        let http = bound.http_address().unwrap_or(any_port);
        let cluster_address = bound.resp_cluster_address().unwrap_or(any_port);
        let mut settings = NodeSettings::new(folder.path().join(name));
        settings.memory_bytes = MEMORY_BYTES;
        // The nodes share the process's limit of open files.
        settings.open_files_max = Some(open_files::open_tables_max(usize::MAX) / nodes);

        let mut cluster = ClusterSettings::new(name, listener);
        cluster.tidy = Some(allocator::collect);
        cluster.threads = bound.threads();
        cluster.resp = resp.to_string();
        cluster.resp_cluster = cluster_address.to_string();
        cluster.http = http.to_string();
        cluster.bootstrap = Bootstrap::Peers(peers.clone());
        settings.cluster = Some(cluster);

        let node = Node::open(settings).map_err(|error| format!("cannot open {name}: {error}"))?;
        stop_when_removed(&node, bound.shutdown_handle())?;

        let served = node.clone();
        let all_handles = shutdown_handles.clone();
        let serving = std::thread::spawn(move || {
            let outcome = bound
                .logging(log::last_lines())
                .tidying(allocator::collect)
                .run(served)
                .map_err(|error| error.to_string());
            if outcome.is_err() {
                for handle in &all_handles {
                    handle.shutdown();
                }
            }
            outcome
        });
        running.push(Running { name: name.clone(), node, resp, cluster_address, http, serving });
    }

    if wait_until_led(&running, shutdown_handles.first())? {
        say_ready(&running).map_err(|error| format!("cannot write to standard output: {error}"))?;
    }
    wait_for_stop_and_close(running)
}

/// Returns the settings that the servers of all nodes share.
fn server_settings(any_port: SocketAddr, nodes: usize) -> ServerSettings {
    let mut server = ServerSettings::default();
    server.allocator = allocator::NAME;
    server.resp = any_port;
    server.resp_cluster = Some(any_port);
    server.http = Some(any_port);
    server.threads = 1;
    server.max_clients = server.max_clients.min(open_files::clients_fitting(usize::MAX) / nodes.max(1));
    server.log_level = LogLevel::Error;
    server
}

/// Waits until every shard in use has a leader and every node has joined. Returns `false` if the playground
/// is stopped first.
fn wait_until_led(running: &[Running], stopped: Option<&ShutdownHandle>) -> Result<bool, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| format!("cannot wait for the cluster: {error}"))?;

    let led = |status: &ClusterStatus| {
        let all_led = !status.shards.is_empty() && status.shards.iter().all(|shard| shard.led);
        all_led && status.nodes.len() == running.len()
    };
    let all_led = async {
        for node in running {
            node.node.cluster_until(led).await;
        }
    };
    let stopping = async {
        match stopped {
            Some(handle) => handle.stopping().await,
            None => std::future::pending().await,
        }
    };

    let waited = runtime.block_on(async {
        tokio::select! {
            () = stopping => Ok(false),
            // This branch never completes. It only prints while the others wait.
            () = print_progress(running) => Ok(false),
            led = tokio::time::timeout(LED_WITHIN, all_led) => led.map(|()| true),
        }
    });
    waited
        .map_err(|_| format!("the nodes did not form a cluster within {} s: try again", LED_WITHIN.as_secs()))
}

/// Prints the startup progress whenever it changes.
async fn print_progress(running: &[Running]) {
    let mut previous_text = String::new();
    loop {
        tokio::time::sleep(PROGRESS_EVERY).await;
        let status = running.first().and_then(|first| first.node.cluster_status());
        let text = status.map(|status| progress(&status)).unwrap_or_default();
        if text != previous_text {
            say(&text);
            previous_text = text;
        }
    }
}

fn progress(status: &ClusterStatus) -> String {
    let led = status.shards.iter().filter(|shard| shard.led).count();
    match status.shards.len() {
        0 => "the nodes are finding each other …".to_owned(),
        all => format!("{led} of {all} shards have a leader …"),
    }
}

/// Prints a progress line, ignoring errors because there may be no reader.
fn say(text: &str) {
    let _ = writeln!(std::io::stdout(), "{text}");
}

fn say_ready(running: &[Running]) -> std::io::Result<()> {
    let mut out = std::io::stdout().lock();
    writeln!(out, "a cluster of {} nodes:", running.len())?;
    for Running { name, resp, http, cluster_address, .. } in running {
        writeln!(out, "{name}  resp {resp}  resp-cluster {cluster_address}  http {http}")?;
    }

    if let ([first, ..], [.., last]) = (running, running) {
        writeln!(out, "any node accepts any command:")?;
        writeln!(out, "  redis-cli -p {} SET greeting 'hello world'", first.resp.port())?;
        writeln!(out, "  redis-cli -p {} GETV greeting", last.resp.port())?;
        writeln!(out, "  curl -X PUT --data-binary 'any bytes' http://{}/v1/ns/0/keys/k1", last.http)?;
        writeln!(out, "  curl http://{}/v1/ns/0/keys/k1", first.http)?;
        writeln!(out, "  redis-cli -c -p {} CLUSTER SHARDS", first.cluster_address.port())?;
        writeln!(out, "  kvorum cluster status --http {}", first.http)?;
        writeln!(out, "in a browser: http://{}/console", first.http)?;
    }
    writeln!(out, "stop with Ctrl-C, which also deletes the data")?;
    out.flush()
}

/// Waits until all listeners are closed, then closes the nodes, all at once: there is no node left to
/// transfer leadership to.
fn wait_for_stop_and_close(running: Vec<Running>) -> Result<(), String> {
    let mut outcome = Ok(());
    let mut nodes = Vec::with_capacity(running.len());
    for Running { name, node, serving, .. } in running {
        let ended = serving.join().unwrap_or_else(|_| Err("a thread panicked".to_owned()));
        outcome = outcome.and(ended.map_err(|error| format!("{name}: {error}")));
        nodes.push(node);
    }

    let close = |node: Node| std::thread::spawn(move || node.shutdown().map_err(|error| error.to_string()));
    let closing: Vec<_> = nodes.into_iter().map(close).collect();
    for closing in closing {
        let closed = closing.join().unwrap_or_else(|_| Err("a thread panicked".to_owned()));
        outcome = outcome.and(closed);
    }
    outcome
}
