//! `kvorum serve`: binds the listeners, opens the node, reports the start, serves, and shuts down.

use crate::address::split;
use crate::backup::Schedule;
use crate::redis_files::{RedisFiles, SaveSchedule};
use crate::redis_server::RedisServer;
use crate::settings::{Settings, Sources};
use crate::start_lines::StartLines;
use crate::{allocator, certificates, cluster, log, notify, open_files, probe, reload, rewrite};
use kvorum_node::{Node, NodeSettings};
use kvorum_server::{BindError, Bound, SaveAtStop, Server, ServerSettings, ShutdownHandle};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use std::io::IsTerminal as _;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::os::unix::process::CommandExt;
use std::sync::Arc;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI32, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// The exit status after a second Ctrl-C, as a shell reports for a program killed by `SIGINT`.
const EXIT_INTERRUPTED: i32 = 130;

/// The interval at which the node's readiness is polled.
const POLL_EVERY: Duration = Duration::from_millis(100);

/// Runs a node until it is stopped. Listeners are bound before anything is written, so that a port in use
/// leaves no directory behind. `redis` is given if the node runs in the place of `redis-server`.
pub(crate) fn serve(
    settings: &Settings,
    sources: Sources,
    mut redis: Option<&mut RedisServer>,
) -> Result<(), String> {
    #[expect(clippy::disallowed_methods, reason = "used only to report how long startup took")]
    let began = Instant::now();
    allocator::set_budget(settings.memory_bytes());
    log::start(settings.log, settings.log_format);

    // `SIGHUP` must not kill the process, even before the reload handler is installed.
    signal_hook::flag::register(SIGHUP, Arc::default())
        .map_err(|error| format!("cannot listen for signals: {error}"))?;
    let stop = install_stop_handler(Duration::from_secs(settings.shutdown_delay_seconds as u64))?;

    let server = server_settings(settings, redis.as_deref())?;
    let certificates = certificates::for_clients(settings)?;
    let backup_schedule = Schedule::of(settings)?;
    let bound = bind(settings, &server, redis.as_deref())?;
    bound.live_settings().log_with(log::set_level);

    let mut node = node_settings(settings);
    node.resident_bytes = Some(kvorum_server::resident_bytes);
    node.configuration_files.extend(sources.file.clone());
    node.cluster = cluster::cluster(settings, &bound)?;
    if let Some(cluster) = &node.cluster {
        log::name_node(&cluster.name);
    }
    let cluster_settings = node.cluster.clone();

    let files = redis.as_deref().map_or_else(|| RedisFiles::in_directory(&settings.data), RedisServer::files);
    let node = open_node(settings, node, &files, redis.as_deref())?;
    if redis.is_none() {
        kvorum_server::check_password_of_redis(&node, &server)?;
    }

    let snapshotter = files.keep(settings, &node, bound.live_settings())?;
    let mut bound = bound.with_snapshots(Arc::clone(&snapshotter) as _);
    // From here on, a stop signal shuts the server down instead of ending the process at once.
    _ = stop.running.set((bound.shutdown_handle(), node.clone()));

    if let Some(file) = sources.file.clone() {
        let certificates = certificates.clone();
        let sources = sources.clone();
        bound.live_settings().rewrite_with(move |server, durability, _| {
            let tls = certificates.as_ref().map(|certificates| certificates.settings());
            rewrite::rewrite(&file, &sources, server, durability, tls.as_ref())
        });
    }

    let reload_settings =
        reload::settings(sources, settings, bound.live_settings(), certificates.clone(), node.clone());
    let audit = bound.audit_reopen();
    let mut reloads = vec![reload_settings, Box::new(move || audit.reopen()) as reload::Reload];
    if let Some(certificates) = certificates {
        bound = bound.secured(Arc::clone(&certificates));
        reloads.push(reload::certificates(certificates));
    }

    let bound = bound.audited(&node).map_err(|error| error.to_string())?;
    reload::on_hangup(reloads, bound.shutdown_handle())?;

    let lines = StartLines::of(settings, server.max_clients, &bound, cluster_settings.as_ref(), &node);
    let running = bound.shutdown_handle();
    stop_when_removed(&node, running.clone())?;

    let scheduled_backups = backup_schedule.map(|schedule| schedule.start(&node)).transpose()?;
    let scheduled_saves = SaveSchedule::start(&snapshotter, &node)?;
    let served = bound
        .logging(log::last_lines())
        .tidying(allocator::collect)
        .run_announcing(
            node.clone(),
            Box::new(|| announce(lines, &node, redis.as_deref_mut(), running, began)),
        )
        .map_err(|error| error.to_string());

    drop((scheduled_backups, scheduled_saves));
    let choice = redis.map_or(SaveAtStop::ByRules, |redis| redis.save_on_signal(stop.signal.load(Relaxed)));
    let saved = snapshotter.save_at_stop(&node, choice);

    let closed =
        node.shutdown().map_err(|error| format!("while closing {}: {error}", settings.data.display()));
    if let Some(obstacle) = node.migration_obstacle() {
        return Err(obstacle.to_owned());
    }
    if node.is_restart_requested() { served.and_then(|()| restart()) } else { served.and(closed).and(saved) }
}

/// Tells the user and the service manager that the node has started.
fn announce(
    lines: StartLines,
    node: &Node,
    redis: Option<&mut RedisServer>,
    running: ShutdownHandle,
    began: Instant,
) -> Result<(), String> {
    // In the place of `redis-server`, the start is reported as a single line of the log.
    let is_ready = if redis.is_some() { lines.log_start(node, began) } else { lines.say(node, began) };
    if let Some(redis) = redis {
        redis.announce()?;
    }
    notify::ready();

    if is_ready { Ok(()) } else { say_when_ready(lines, node, running, began) }
}

/// Binds the listeners for clients: those of the settings, the addresses of a Redis configuration, and the Unix socket.
fn bind(settings: &Settings, server: &ServerSettings, redis: Option<&RedisServer>) -> Result<Bound, String> {
    let mut bound = Server::bind(server).map_err(|error| explain_bind(&error))?;
    bound.listen_on_ipv6_loopback();
    if let Some(redis) = redis {
        redis.listen(settings, &mut bound)?;
    }

    if let Some(path) = &settings.unix_socket {
        let listening = bound.listen_on_unix_socket(path, settings.unix_socket_permissions);
        listening.map_err(|error| format!("cannot listen on {}: {error}", path.display()))?;
    }
    Ok(bound)
}

/// Opens the store. A new one is first filled from a backup or from the files of Redis, if there are any. Then applies
/// the users and database settings of a Redis configuration, or else checks the users file.
fn open_node(
    settings: &Settings,
    node: NodeSettings,
    files: &RedisFiles,
    redis: Option<&RedisServer>,
) -> Result<Node, String> {
    if let Some(redis) = redis {
        redis.check_store_is_free()?;
    }

    crate::backup::restore_at_start(settings, node.cluster.as_ref().map(|cluster| &*cluster.name))?;
    files.load_or_check(settings, node.cluster.is_some())?;

    let node = Node::open(node).map_err(|error| {
        let data = settings.data.display();
        match error {
            kvorum_node::Error::Unusable(why) => format!(
                "cannot open {data}: {why}. Restore a backup, or copy what is intact with `kvorum check {data} --salvage DIRECTORY`"
            ),
            error => format!("cannot open {data}: {error}"),
        }
    })?;
    // The node reports a problem if its data does not come from the backup that `restore_from` names.
    crate::backup::expect_restore(settings, &node)?;

    match redis {
        Some(redis) => redis.configure(settings, &node)?,
        None => check_users(settings)?,
    }
    Ok(node)
}

/// What the handler of Ctrl-C and `SIGTERM` shares with the server.
#[derive(Default)]
struct Stop {
    running: OnceLock<(ShutdownHandle, Node)>,
    /// The signal that has stopped the server, or 0.
    signal: AtomicI32,
}

/// Handles Ctrl-C and `SIGTERM`. Once the caller has put the running server into the result, they shut it down
/// after `delay`. Until then they end the program at once, which the kernel would not do for process 1 of a container.
#[expect(clippy::disallowed_methods, reason = "nothing signals that the load balancers have noticed")]
fn install_stop_handler(delay: Duration) -> Result<Arc<Stop>, String> {
    let stop = Arc::<Stop>::default();
    let shared = Arc::clone(&stop);
    stop_on(&[SIGINT, SIGTERM], move |signal| {
        // Opening a store may be cut off at any point.
        let Some((server, node)) = shared.running.get() else { std::process::exit(0) };
        shared.signal.store(signal, Relaxed);

        // During the delay the server still serves, but the other nodes and the readiness probe show that it will stop.
        node.announce_stop();
        server.announce();

        // Another thread waits, so that this one can still handle a second signal.
        let handle = server.clone();
        let stop_after_delay = move || {
            std::thread::sleep(delay);
            handle.shutdown();
        };
        if delay.is_zero() || std::thread::Builder::new().spawn(stop_after_delay).is_err() {
            server.shutdown();
        }
    })?;

    Ok(stop)
}

/// Checks the users file, so that an error precedes the startup message.
fn check_users(settings: &Settings) -> Result<(), String> {
    settings.users_file.as_deref().map_or(Ok(()), kvorum_server::check_users_file)
}

/// Re-executes the program in this process, so that the node replaces its store at startup.
fn restart() -> Result<(), String> {
    log::flush();

    let mut arguments = std::env::args_os();
    let program = arguments.next().unwrap_or_default();
    let error = std::process::Command::new(program).args(arguments).exec();
    Err(format!("cannot restart to replace the store: {error}"))
}

/// Builds the settings of the server, on top of those of a Redis configuration if there is one. Resolves the listen
/// addresses, and raises the process's limit of open files to see how many clients fit.
fn server_settings(settings: &Settings, redis: Option<&RedisServer>) -> Result<ServerSettings, String> {
    let mut server = redis.map(RedisServer::server_settings).unwrap_or_default();
    server.description = settings.describe();
    server.allocator = allocator::NAME;

    server.resp = resolve(&settings.resp)?;
    server.resp_cluster = settings.resp_cluster.as_deref().map(resolve).transpose()?;
    server.resp_replica = settings.resp_replica.as_deref().map(resolve).transpose()?;
    server.advertise_ports.clone_from(&settings.advertise_ports);
    server.sentinel = settings.sentinel.as_deref().map(resolve).transpose()?;
    server.sentinel_name.clone_from(&settings.sentinel_name);
    server.databases = settings.databases as u16;
    server.sentinel_lists_all = settings.sentinel_lists_all;
    server.sentinel_auth = settings.sentinel_auth;
    server.standby_credentials = crate::reach::standby_credentials(settings);
    server.advertise.clone_from(&settings.advertise);
    server.http = settings.http.as_deref().map(resolve).transpose()?;

    match settings.threads {
        0 => server.threads_follow_load = true,
        threads => server.threads = threads,
    }

    server.requirepass.clone_from(&settings.requirepass);
    server.users_file.clone_from(&settings.users_file);
    server.reset_default_user = settings.reset_default_user;
    server.audit = settings.audit.clone();
    server.protected_mode = settings.protected_mode;
    server.debug_commands = settings.debug_commands;

    server.clients_fitting = open_files::clients_fitting(settings.max_clients);
    server.max_clients = settings.max_clients.min(server.clients_fitting);
    server.timeout_seconds = settings.timeout_seconds as u64;
    server.http_hosts.clone_from(&settings.http_hosts);
    server.console = settings.console;
    server.log_level = settings.log;
    Ok(server)
}

pub(crate) fn resolve(address: &str) -> Result<SocketAddr, String> {
    if let (Some(_), plain) = split(address) {
        return Err(format!("a node listens on {plain}, not {address}: --tls-certificate turns on TLS"));
    }

    let mut addresses =
        address.to_socket_addrs().map_err(|error| format!("cannot resolve {address}: {error}"))?;
    addresses.next().ok_or_else(|| format!("cannot resolve {address}: no address"))
}

/// Builds the settings of the node, except for those of its cluster.
fn node_settings(settings: &Settings) -> NodeSettings {
    let mut node = NodeSettings::new(&settings.data);
    node.wal_dir.clone_from(&settings.wal_dir);

    let files = [
        &settings.requirepass_file,
        &settings.users_file,
        &settings.tls_certificate,
        &settings.tls_key,
        &settings.tls_authority,
        &settings.cluster_secret_file,
        &settings.cluster_previous_secret_file,
        &settings.backup.credentials_file,
        &settings.cluster_tls_certificate,
        &settings.cluster_tls_key,
        &settings.cluster_tls_authority,
    ];
    node.configuration_files = files.into_iter().flatten().cloned().collect();

    node.memory_bytes = settings.memory_bytes();
    node.max_value_bytes = settings.max_value_bytes;
    node.max_script_time_ms = settings.max_script_time_ms.map(|ms| ms as u64);
    node.background_bytes_per_second = settings.background_bytes_per_second;
    node.rates = settings.rates;

    // These settings are for tests, which use them to reach rare code paths.
    node.stress = settings.stress;
    node.eager_planner = settings.eager_planner;
    if settings.stress {
        node.short_elements_max = 100;
    }
    if settings.threshold_seed > 0 {
        node.draw_thresholds(settings.threshold_seed as u64);
    }

    node.durability = settings.durability;
    node.entity_namespace.clone_from(&settings.entity_namespace);
    node.initial_version = settings.initial_version as u16;
    node.database_shards = settings.database_shards as u16;
    node.open_files_max = Some(open_files::open_tables_max(settings.max_clients));
    node.keep_whole_wal = settings.keep_whole_wal;
    node.max_clock_skew_ms = settings.max_clock_skew_ms as u64;
    node
}

/// Returns the message for a listener that could not be bound. For an address in use, it suggests a free one, and unless
/// the listener is for HTTP, it probes the address to describe the server that holds it.
fn explain_bind(error: &BindError) -> String {
    let address = error.address;
    if error.source.kind() != std::io::ErrorKind::AddrInUse {
        return format!("cannot listen on {address}: {}", error.source);
    }

    let holder = if error.setting == "http" { String::new() } else { probe::describe(address) };
    let flag = format!("--{}", error.setting.replace('_', "-"));
    let free = probe::next_free_address(address);
    format!("cannot listen on {address}: in use{holder}. Start with: kvorum {flag} {free}")
}

/// Shuts down all servers on Ctrl-C. A second Ctrl-C exits immediately.
pub(crate) fn stop_on_signals(running: Vec<ShutdownHandle>) -> Result<(), String> {
    on_signals(move || {
        for server in &running {
            server.shutdown();
        }
    })
}

/// Calls `act` on Ctrl-C or `SIGTERM`; a second such signal exits immediately. Closing the program's terminal
/// also calls `act`, but never forces an exit, however often it is signalled.
pub(crate) fn on_signals(act: impl Fn() + Send + 'static) -> Result<(), String> {
    stop_on(if has_terminal() { &[SIGINT, SIGTERM, SIGHUP] } else { &[SIGINT, SIGTERM] }, move |_| act())
}

/// Calls `act` for each of the signals. The second one exits instead, not counting `SIGHUP`.
fn stop_on(signals: &[i32], act: impl Fn(i32) + Send + 'static) -> Result<(), String> {
    let mut was_interrupted = false;
    on_signal("signals", signals, move |signal| {
        if was_interrupted && signal != SIGHUP {
            std::process::exit(EXIT_INTERRUPTED);
        }
        was_interrupted |= signal != SIGHUP;
        act(signal);
    })
}

/// Returns whether the program is attached to a terminal. It is not if `nohup`, a service manager or another
/// program started it, or once the terminal has been closed.
pub(crate) fn has_terminal() -> bool {
    std::io::stdin().is_terminal() || std::io::stdout().is_terminal() || std::io::stderr().is_terminal()
}

/// Calls `act` for each of the signals, on a dedicated thread.
pub(crate) fn on_signal(
    thread: &str,
    signals: &[i32],
    mut act: impl FnMut(i32) + Send + 'static,
) -> Result<(), String> {
    let mut signals = Signals::new(signals).map_err(|error| format!("cannot listen for signals: {error}"))?;
    let watch = move || {
        for signal in signals.forever() {
            act(signal);
        }
    };

    let spawned = std::thread::Builder::new().name(thread.to_owned()).spawn(watch);
    spawned.map(drop).map_err(|error| format!("cannot start a thread: {error}"))
}

/// Shuts down the server, as Ctrl-C does, when the node has been removed from its cluster, because the others
/// no longer accept anything from it. The node logs the reason. It also shuts down when the node must restart
/// to replace its store.
pub(crate) fn stop_when_removed(node: &Node, running: ShutdownHandle) -> Result<(), String> {
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    let runtime = runtime.map_err(|error| format!("cannot watch the cluster: {error}"))?;
    let node = node.clone();

    let watch = move || {
        runtime.block_on(async {
            tokio::select! {
                _ = node.removed() => {}
                () = node.wants_restart() => {}
            }
        });
        running.shutdown();
    };

    let spawned = std::thread::Builder::new().name(String::from("removed")).spawn(watch);
    spawned.map(drop).map_err(|error| format!("cannot start a thread: {error}"))
}

/// Reports when the node first serves reads and writes, which may take a while because the nodes of a cluster
/// wait for each other.
fn say_when_ready(
    lines: StartLines,
    node: &Node,
    running: ShutdownHandle,
    began: Instant,
) -> Result<(), String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    let runtime = runtime.map_err(|error| format!("cannot wait until the node is ready: {error}"))?;
    let node = node.clone();

    let ready = async move {
        while node.unready().is_some() {
            tokio::time::sleep(POLL_EVERY).await;
        }
    };

    let wait = move || {
        let is_ready = runtime.block_on(async {
            tokio::select! {
                () = ready => true,
                () = running.stopping() => false,
            }
        });
        if is_ready {
            lines.say_ready(began);
        }
    };

    let spawned = std::thread::Builder::new().name(String::from("ready")).spawn(wait);
    spawned.map(drop).map_err(|error| format!("cannot start a thread: {error}"))
}
