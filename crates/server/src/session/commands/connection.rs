//! `SELECT`, `AUTH`, `HELLO`, `RESET`, `TIME`, `SHUTDOWN`.

use crate::base::endpoint::Endpoint;
use crate::base::protocol::Protocol;
use crate::base::snapshots::SaveAtStop;
use crate::session::Session;
use crate::status::info::REDIS_VERSION;
use kvorum_model::{Args, ErrorReply, Reply, parse_i64};
use kvorum_node::{NamespaceId, Node, spawn_blocking};
use std::sync::Arc;
use std::time::Duration;

impl Session {
    /// `SELECT number` or `SELECT name`.
    pub(crate) fn select(&mut self, args: Args<'_>) -> Result<Reply, ErrorReply> {
        self.namespace = self.selectable(args.at(1))?;
        self.client.facts.lock().namespace = self.namespace;
        Ok(Reply::Ok)
    }

    /// Returns the namespace that `SELECT` would choose, or its error.
    pub(super) fn selectable(&self, name: &[u8]) -> Result<NamespaceId, ErrorReply> {
        let namespace = self.find_namespace(name).map_err(|error| match parse_i64(name) {
            Some(_) => error,
            None => ErrorReply::new("ERR no such namespace"),
        })?;
        if self.client.endpoint == Endpoint::RespCluster && namespace.number() != Some(0) {
            return Err(ErrorReply::new("ERR SELECT is not allowed in cluster mode"));
        }
        Ok(namespace)
    }

    /// The namespace with this number or name.
    pub(crate) fn find_namespace(&self, name: &[u8]) -> Result<NamespaceId, ErrorReply> {
        if let Some(namespace) = self.shared.node.namespace(name) {
            return Ok(namespace);
        }
        Err(match parse_i64(name) {
            Some(_) => ErrorReply::new("ERR DB index is out of range"),
            None => ErrorReply::not_an_integer(),
        })
    }

    /// Executes `AUTH [user] password`. Without a name the user is `default`, and it is an error if that user needs no
    /// password.
    pub(crate) fn auth(&mut self, args: Args<'_>) -> Result<Reply, ErrorReply> {
        let (user, password) = match args.from(1) {
            [password] => {
                // Reload the settings, because `requirepass` may have changed.
                self.settings();
                let table = self.shared.acl.table();
                if table.is_open(&self.settings) {
                    return Err(ErrorReply::new(
                        "ERR AUTH <password> called without any password configured for the default user. Are you sure your configuration \
                         is correct?",
                    ));
                }
                (&b"default"[..], *password)
            }
            [user, password] => (*user, *password),
            _ => return Err(ErrorReply::syntax()),
        };

        self.log_in(user, password)?;
        Ok(Reply::Ok)
    }

    /// `HELLO [version [AUTH user password] [SETNAME name]]`. Takes effect atomically.
    pub(crate) fn hello(&mut self, args: Args<'_>) -> Result<Reply, ErrorReply> {
        let mut protocol = self.protocol;
        if let Some(version) = args.get(1) {
            protocol = match parse_i64(version) {
                Some(2) => Protocol::Two,
                Some(3) => Protocol::Three,
                Some(_) => return Err(ErrorReply::new("NOPROTO unsupported protocol version")),
                None => {
                    return Err(ErrorReply::new("ERR Protocol version is not an integer or out of range"));
                }
            };
        }

        let mut credentials = None;
        let mut name = None;
        let mut index = 2;
        while let Some(option) = args.get(index) {
            if option.eq_ignore_ascii_case(b"AUTH")
                && let Some(user) = args.get(index + 1)
                && let Some(password) = args.get(index + 2)
            {
                credentials = Some((user, password));
                index += 3;
            } else if option.eq_ignore_ascii_case(b"SETNAME")
                && let Some(given) = args.get(index + 1)
            {
                super::client::check_name(given)?;
                name = Some(given);
                index += 2;
            } else {
                let option = String::from_utf8_lossy(option.get(..64).unwrap_or(option));
                return Err(ErrorReply::new(format!("ERR Syntax error in HELLO option '{option}'")));
            }
        }

        if let Some((user, password)) = credentials {
            self.log_in(user, password)?;
        }
        // Reload the permissions, because they decide whether the client needs a password.
        self.settings();
        if !self.is_authenticated() && !self.is_anonymous_sentinel_client() {
            return Err(ErrorReply::new(
                "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> <pass> option \
                 can be used to authenticate the client and select the RESP protocol version at the same time",
            ));
        }

        if let Some(name) = name {
            self.set_client_name(name)?;
        }
        self.protocol = protocol;
        self.client.facts.lock().protocol = protocol.number();
        Ok(self.greeting())
    }

    /// Returns the reply to `HELLO`, which describes the server and this connection.
    fn greeting(&self) -> Reply {
        let role = if self.client.endpoint == Endpoint::RespReplica { "replica" } else { "master" };
        Reply::Map(vec![
            (Reply::text("server"), Reply::text("redis")),
            (Reply::text("version"), Reply::text(REDIS_VERSION)),
            (Reply::text("proto"), Reply::Integer(i64::from(self.protocol.number()))),
            (Reply::text("id"), Reply::Integer(i64::try_from(self.client.id).unwrap_or(i64::MAX))),
            (Reply::text("mode"), Reply::text(self.client.endpoint.redis_mode())),
            (Reply::text("role"), Reply::text(role)),
            (Reply::text("modules"), kvorum_model::module_list()),
            (Reply::text("kvorum_version"), Reply::text(env!("CARGO_PKG_VERSION"))),
        ])
    }

    /// `RESET`: restores the state of a new connection.
    pub(crate) fn reset(&mut self) -> Reply {
        let fresh = Session::new(std::sync::Arc::clone(&self.shared), std::sync::Arc::clone(&self.client));
        let closing = self.closing;
        *self = Session { closing, ..fresh };
        self.client.empty_mailbox();
        // This turns `CLIENT NO-EVICT` off.
        self.client.account().spare(false);

        // The client's entry for `CLIENT LIST` outlives the session, so it is reset separately.
        let mut facts = self.client.facts.lock();
        facts.name.clear();
        facts.trace.clear();
        facts.user = self.login.rights.identity().clone();
        facts.namespace = NamespaceId::ZERO;
        facts.protocol = Protocol::default().number();
        facts.queued = None;
        facts.tracking = None;
        facts.is_monitor = false;
        facts.no_touch = false;
        Reply::Simple("RESET".into())
    }

    /// Writes the files of Redis for `SHUTDOWN`, if the node keeps them, because a client takes the end of its connection
    /// as the sign that they are complete. The store needs no saving.
    pub(crate) async fn prepare_shutdown(&self, args: Args<'_>) -> Result<(), ErrorReply> {
        let (choice, is_forced) = shutdown_options(args)?;
        let snapshots = self.shared.snapshots.clone().filter(|snapshots| snapshots.dump_path().is_some());
        let Some(snapshots) = snapshots else { return Ok(()) };

        // Pause writes, because one that was acknowledged after the snapshot would be missing from it.
        let only_writes = true;
        self.shared.pause.begin(SAVE_TIME_MAX, only_writes);

        // The thread ends the pause or stops the server, so that this happens even if the client has gone.
        let shared = Arc::clone(&self.shared);
        let save = move || match snapshots.save_for_shutdown(&shared.node, choice) {
            Err(why) if !is_forced && choice != SaveAtStop::Never => {
                shared.pause.end();
                Err(why)
            }
            _ => {
                shared.shutdown.shutdown();
                Ok(())
            }
        };

        let saved = spawn_blocking(save).await.unwrap_or_else(|error| Err(error.to_string()));
        saved.map_err(|why| ErrorReply::new(format!("ERR Errors trying to SHUTDOWN: {why}")))
    }

    /// Executes `SHUTDOWN`, after [`Session::prepare_shutdown`].
    pub(crate) fn stop_server(&mut self, args: Args<'_>) -> Result<(), ErrorReply> {
        shutdown_options(args)?;
        tracing::info!(event = "shutdown", "a client requested SHUTDOWN");

        self.shared.audit.add(self.event("shutdown"));
        self.closing = true;
        self.shared.shutdown.shutdown();
        Ok(())
    }
}

/// The longest time for which `SHUTDOWN` delays writes.
const SAVE_TIME_MAX: Duration = Duration::from_hours(24);

/// Parses `SHUTDOWN [NOSAVE | SAVE] [NOW] [FORCE] [ABORT]`, and returns the choice and whether it has `FORCE`. `NOW`
/// makes no difference. `ABORT` always fails, because there is never a pending shutdown to abort.
fn shutdown_options(args: Args<'_>) -> Result<(SaveAtStop, bool), ErrorReply> {
    let is = |option: &[u8], name: &str| option.eq_ignore_ascii_case(name.as_bytes());
    let mut save = false;
    let mut nosave = false;
    let mut abort = false;
    let mut now = false;
    let mut force = false;

    for option in args.from(1) {
        save |= is(option, "SAVE");
        nosave |= is(option, "NOSAVE");
        abort |= is(option, "ABORT");
        now |= is(option, "NOW");
        force |= is(option, "FORCE");
        if !["SAVE", "NOSAVE", "ABORT", "NOW", "FORCE"].iter().any(|name| is(option, name)) {
            return Err(ErrorReply::syntax());
        }
    }

    if (save && nosave) || (abort && (save || nosave || now || force)) {
        return Err(ErrorReply::syntax());
    }
    if abort {
        return Err(ErrorReply::new("ERR No shutdown in progress."));
    }

    let choice = match (save, nosave) {
        (true, _) => SaveAtStop::Always,
        (_, true) => SaveAtStop::Never,
        _ => SaveAtStop::ByRules,
    };
    Ok((choice, force))
}

/// `TIME`: the Unix time as seconds and microseconds. Clients compute expiry times from it, so it is the node's time, which
/// in a cluster replaces a wrong clock. Only the system's clock has microseconds, so that is used while the two agree.
pub(crate) fn time(node: &Node) -> Reply {
    const TOLERANCE: Duration = Duration::from_millis(100);
    let system_time = crate::base::time::since_epoch();
    let node_time = Duration::from_millis(node.now_ms());

    let now = if system_time.abs_diff(node_time) <= TOLERANCE { system_time } else { node_time };
    Reply::Array(vec![Reply::bulk(now.as_secs().to_string()), Reply::bulk(now.subsec_micros().to_string())])
}
