//! `kvorum redis-server`: a standalone node that takes the command line and the configuration of Redis.

mod network;
mod process;
mod rewrite;
mod syntax;
mod temporary;
#[cfg(test)]
mod tests;
mod translation;

use crate::log;
use crate::redis_files::RedisFiles;
use crate::settings::{Settings, Sources, show_bytes};
use kvorum_engine::fs::{Fs as _, StdFs};
use kvorum_node::backup::is_unused;
use kvorum_node::{Node, replace_settings_file};
use kvorum_server::{Bound, REDIS_VERSION, SaveAtStop, ServerSettings};
use process::{Daemon, PidFile};
use rewrite::RedisConf;
use signal_hook::consts::{SIGINT, SIGTERM};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use syntax::Configuration;
use temporary::TemporaryStore;
use translation::Translation;

/// The file in the store to which the `user` directives are written.
const USERS_FILE: &str = "redis-users.acl";

/// The container image changes the default of `protected-mode` with this variable. The other variables `KVORUM_…` are not
/// read, because they could open ports that Redis would not.
const PROTECTED_MODE: &str = "KVORUM_PROTECTED_MODE";

/// Test fixtures and container tools wait for this line of Redis.
const READY_LINE: &str = "* Ready to accept connections";

const USAGE: &str = "\
Runs Kvorum with the command line and the configuration file of Redis.

Usage: redis-server [FILE] [--DIRECTIVE ARGUMENT...]... [-]

The options override the file, and - reads directives from standard input.
The first start loads the dump.rdb or the append-only files in --dir, and a stop writes them.

Examples:
  redis-server /etc/redis/redis.conf
  redis-server --port 6380 --save ''
  redis-server --maxmemory 1gb --maxmemory-policy allkeys-lru
  redis-server --http 127.0.0.1:8379    (also serves the web console)";

/// Returns the text to print, if the arguments ask for the version or for help.
pub(crate) fn information(arguments: &[String]) -> Option<String> {
    match arguments.first()?.as_str() {
        "-h" | "--help" => Some(USAGE.to_owned()),
        "-v" | "--version" => Some(format!(
            "Redis server v={REDIS_VERSION} sha=00000000:0 malloc={} bits={} build=kvorum-{}",
            crate::allocator::NAME,
            usize::BITS,
            env!("CARGO_PKG_VERSION")
        )),
        _ => None,
    }
}

/// Fails if a variable of Kvorum asks for a protection that the configuration does not give, since it is not read.
fn refuse_unread_protection(configuration: &Configuration, translation: &Translation) -> Result<(), String> {
    let has = |directive| configuration.value(directive).map(|value| value.is_some());
    let has_users = has("aclfile")? || !translation.users.is_empty();
    let has_default = translation.users.lines().any(|line| line.starts_with("user default "));
    let has_login = has("requirepass")? || has("aclfile")? || has_default;

    for (variable, directive, is_given) in [
        ("KVORUM_REQUIREPASS", "requirepass", has_login),
        ("KVORUM_REQUIREPASS_FILE", "requirepass", has_login),
        ("KVORUM_USERS_FILE", "aclfile", has_users),
        ("KVORUM_TLS_CERTIFICATE", "tls-port", configuration.number("tls-port", 0)? != 0),
    ] {
        if !is_given && std::env::var_os(variable).is_some_and(|value| !value.is_empty()) {
            return Err(format!(
                "redis-server does not read {variable}: pass --{directive}, or unset the variable"
            ));
        }
    }
    Ok(())
}

/// The parts of a configuration of Redis that are not settings of Kvorum.
pub(crate) struct RedisServer {
    translation: Translation,
    file: Option<RedisConf>,
    has_users_in_configuration: bool,
    daemon: Option<Daemon>,
    temporary: Option<TemporaryStore>,
    pid_path: Option<PathBuf>,
    pid_file: Option<PidFile>,
}

impl RedisServer {
    /// Reads the configuration, enters its directory, opens its log file, and moves to the background if it says so.
    /// Without persistence, it also creates a temporary store. Returns the server and the sources of Kvorum's settings.
    pub(crate) fn prepare(arguments: &[String], is_valkey: bool) -> Result<(RedisServer, Sources), String> {
        let configuration = Configuration::read(arguments)?;
        let mut translation = Translation::of(&configuration)?;
        translation.files.is_in_place_of_valkey = is_valkey;
        refuse_unread_protection(&configuration, &translation)?;

        let file = RedisConf::of(&configuration);
        let has_users_in_configuration = configuration.value("aclfile")?.is_none();

        let directory = Path::new(".").join(&configuration.directory);
        std::env::set_current_dir(&directory)
            .map_err(|error| format!("dir: cannot enter {}: {error}", directory.display()))?;

        if let Some(file) = configuration.value("logfile")? {
            log::write_to(file.into()).map_err(|error| format!("logfile: cannot open {file}: {error}"))?;
        }

        let supervisor = configuration.keyword("supervised", &["no", "systemd", "auto", "upstart"])?;
        let is_supervised = supervisor != "no" && crate::notify::has_service_manager();
        let daemon = if configuration.is_enabled("daemonize")? && !is_supervised {
            Some(Daemon::start().map_err(|error| format!("cannot daemonize: {error}"))?)
        } else {
            None
        };

        // An existing store has newer data than the files from which a temporary one would be loaded.
        let has_store = translation.store.exists() && !is_unused(&StdFs, &translation.store).unwrap_or(false);
        let is_temporary = !translation.is_persistent && !has_store;
        let temporary = if is_temporary { Some(TemporaryStore::create()?) } else { None };
        if let Some(temporary) = &temporary {
            translation.store = temporary.path();
        }

        // Once the users file exists, it is also used without any user, so that removing the last one takes effect.
        let users = translation.store.join(USERS_FILE);
        let mut flags = vec![("data", translation.store.display().to_string())];
        if !translation.users.is_empty() || users.exists() {
            flags.push(("users_file", users.display().to_string()));
        }
        flags.append(&mut translation.settings);

        let pid_path = configuration.value("pidfile")?.map(PathBuf::from);
        let server = RedisServer {
            translation,
            file,
            has_users_in_configuration,
            daemon,
            temporary,
            pid_path,
            pid_file: None,
        };
        let environment = std::env::var(PROTECTED_MODE).map(|value| (PROTECTED_MODE.to_owned(), value));
        Ok((server, Sources { flags, environment: environment.into_iter().collect(), ..Sources::default() }))
    }

    pub(crate) fn files(&self) -> RedisFiles {
        self.translation.files.clone()
    }

    /// Returns whether a stop for this signal writes a snapshot.
    pub(crate) fn save_on_signal(&self, signal: i32) -> SaveAtStop {
        match signal {
            SIGINT => self.translation.on_sigint,
            SIGTERM => self.translation.on_sigterm,
            _ => SaveAtStop::ByRules,
        }
    }

    /// Returns the settings of the server, before those of Kvorum are applied.
    pub(crate) fn server_settings(&self) -> ServerSettings {
        let mut settings = self.translation.initial.server_settings();
        settings.listens_at_resp = false;
        settings.limits_all_databases = true;
        settings.has_users_in_configuration = self.has_users_in_configuration;
        settings.starts_with_configured_users = true;
        settings.is_store_temporary = self.temporary.is_some();
        settings
    }

    /// Listens at the addresses of `bind`, and makes `CONFIG REWRITE` write to the configuration file, if there is one.
    /// Fails if the server has neither a TCP address nor a Unix socket, which the caller binds.
    pub(crate) fn listen(&self, settings: &Settings, bound: &mut Bound) -> Result<(), String> {
        let mut has_address = settings.unix_socket.is_some();
        for listener in &self.translation.listeners {
            has_address |= listener.bind(bound)?;
        }

        if let Some(file) = self.file.clone() {
            bound
                .live_settings()
                .rewrite_with(move |_, durability, changed| file.rewrite(changed, durability));
        }

        if has_address {
            Ok(())
        } else {
            Err("there is no address to listen on: set port or unixsocket".to_owned())
        }
    }

    /// Fails with advice if another server has locked the store. Users may not expect that, because several Redis servers
    /// can share a directory.
    pub(crate) fn check_store_is_free(&self) -> Result<(), String> {
        let store = &self.translation.store;
        match StdFs.lock_existing(&store.join("LOCK")) {
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => Err(format!(
                "another server is using {}: give each its own --dir or --dbfilename",
                store.display()
            )),
            _ => Ok(()),
        }
    }

    /// Applies the users and the settings of the databases, before the node serves.
    pub(crate) fn configure(&self, settings: &Settings, node: &Node) -> Result<(), String> {
        let users = self.translation.store.join(USERS_FILE);
        // Unless `aclfile` names another file, the `user` directives reach the node through this one.
        if settings.users_file.as_ref() == Some(&users) {
            replace_settings_file(&users, self.translation.users.as_bytes(), None)
                .map_err(|error| error.to_string())?;
        }
        if let Some(file) = &settings.users_file {
            kvorum_server::check_users_of_redis(file, settings.requirepass.is_some())?;
        }

        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        let applying = self.translation.initial.apply_to_databases(node, settings.databases as u16);
        let applied = runtime.map_err(|error| error.to_string())?.block_on(applying);
        applied.map_err(|error| format!("cannot configure the databases: {error}"))
    }

    /// Reports that the server has started: writes the pid file and the ready line of Redis, and lets a daemon's parent
    /// exit.
    pub(crate) fn announce(&mut self) -> Result<(), String> {
        self.pid_file = self.pid_path.take().and_then(PidFile::create);
        if self.temporary.is_some() {
            tracing::info!("persistence is off, so the data is discarded when the server stops");
        }

        if let Some(bytes) = self.translation.initial.cache_bytes() {
            tracing::info!(
                "each database evicts keys above {}; collections of many short elements can count many times as much as in Redis",
                show_bytes(bytes)
            );
        }

        let line =
            format!("{READY_LINE} {}", if self.translation.listeners.is_empty() { "unix" } else { "tcp" });
        if log::has_file() {
            log::tell(tracing::Level::INFO, "ready", line);
        } else {
            // Standard output may be closed. The node serves regardless.
            _ = writeln!(std::io::stdout(), "{line}");
        }

        log::flush();
        if let Some(daemon) = self.daemon.take() {
            daemon.detach().map_err(|error| format!("cannot daemonize: {error}"))?;
        }
        Ok(())
    }
}
