//! Permission checks for HTTP requests. Each route requires the permission of a corresponding command. The
//! routes are matched exhaustively here, so that a new route cannot be added without a check.

use super::answer::Answer;
use super::query::Query;
use crate::acl::{Below, Denied, Event, Namespace, Rights};
use crate::audit;
use crate::shared::Shared;
use bytes::Bytes;
use hyper::{Method, StatusCode};
use kvorum_model::{Args, CommandSpec, Flags, Reply, find, resolve};
use kvorum_node::NamespaceId;
use std::net::SocketAddr;
use std::sync::Arc;

/// The handler of a route.
#[derive(Clone, Copy)]
pub(super) enum To {
    Entity,
    Entities,
    Get,
    Set,
    Delete,
    Namespaces,
    Namespace,
    Keys,
    Key,
    Batch,
    Commands,
    Status,
    History,
    HotKeys,
    SlowLog,
    Log,
    Clients,
    Client,
    Session,
    CommandList,
    Cluster,
    Verify,
    Remove,
    RemoveLost,
    Drain,
    MayStop,
    Recover,
    Backup,
    Document,
    Metrics,
    Health,
}

/// The user of a request.
#[derive(Clone)]
pub(super) struct Caller<'c> {
    pub(super) shared: &'c Shared,
    pub(super) rights: Arc<Rights>,
    pub(super) address: SocketAddr,
    /// Whether the request has a token that is only for reading.
    pub(super) reads_only: bool,
}

impl Caller<'_> {
    /// Fails with 403 unless the user may run this command in the namespace. `words` need not be a complete
    /// command, because only the names in it are checked.
    pub(super) fn check(&self, namespace: NamespaceId, words: &[&[u8]]) -> Result<(), Answer> {
        if self.rights.is_all() {
            return Ok(());
        }
        let args = Args::new(words);
        let spec = find(&[args.name(), b"|", args.at(1)].concat()).or_else(|| find(args.name()));
        // An unknown command is rejected when it is executed.
        spec.map_or(Ok(()), |spec| self.check_command(namespace, spec, args))
    }

    /// As [`Caller::check`], for a command that was looked up.
    pub(super) fn check_command(
        &self,
        namespace: NamespaceId,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) -> Result<(), Answer> {
        let name = || self.shared.name_of(namespace);
        let here = Namespace { id: namespace, name: &name };
        self.rights.check(spec, args, here).map_err(|denied| self.refuse(spec, &denied))
    }

    /// Refuses unless the user may run a command on all keys of a namespace, or, with `None`, of all.
    fn check_all(&self, namespace: Option<NamespaceId>, command: &str) -> Result<(), Answer> {
        let Some(spec) = find(command.as_bytes()) else { return Ok(()) };
        let may = match namespace {
            None => self.rights.may_read_everything(spec),
            Some(namespace) => {
                let name = || self.shared.name_of(namespace);
                self.rights.may_read_all(spec, Namespace { id: namespace, name: &name })
            }
        };
        if may { Ok(()) } else { Err(self.refuse(spec, &Denied::Key(0, Bytes::from_static(b"*")))) }
    }

    fn refuse(&self, spec: &CommandSpec, denied: &Denied) -> Answer {
        let (user, client) = (self.rights.user().clone(), self.address.to_string());
        let event = denied.event(spec, &user).with("client", &client);
        self.shared.audit.add(event.with("protocol", "http"));
        let (reason, object) = (denied.reason(), denied.object(spec));
        let client = format!("addr={client} cmd={} user={}", spec.name, String::from_utf8_lossy(&user));
        let entries_max = self.shared.settings().acl_log_entries_max;
        self.shared.acl.log.add(Event { reason, context: "toplevel", object, user, client }, entries_max);
        Answer::text(StatusCode::FORBIDDEN, format!("NOPERM {}", self.rights.error(spec, denied)))
    }

    /// Removes the keys from the reply to a command that the user may not see.
    pub(super) fn filter(&self, namespace: NamespaceId, words: &[&[u8]], reply: &mut Reply) {
        let name = || self.shared.name_of(namespace);
        if let Some(spec) = find(words.first().copied().unwrap_or_default()).filter(|_| !self.rights.is_all())
        {
            self.rights.filter(spec, Some(Namespace { id: namespace, name: &name }), reply);
        }
    }

    /// Whether the user may see a key in a listing.
    pub(super) fn sees(&self, namespace: NamespaceId, key: &[u8]) -> bool {
        let mut listed =
            Reply::Array(vec![Reply::Nil, Reply::Array(vec![Reply::bulk(Bytes::copy_from_slice(key))])]);
        self.filter(namespace, &[b"SCAN"], &mut listed);
        let Reply::Array(parts) = listed else { return false };
        matches!(parts.as_slice(), [_, Reply::Array(keys)] if !keys.is_empty())
    }

    /// Returns which of the keys that start with `prefix` the user may see in a listing.
    pub(super) fn sees_below(&self, namespace: NamespaceId, prefix: &[u8]) -> Below {
        let name = || self.shared.name_of(namespace);
        match find(b"scan") {
            Some(spec) if !self.rights.is_all() => {
                self.rights.sees_below(spec, Namespace { id: namespace, name: &name }, prefix)
            }
            _ => Below::All,
        }
    }

    /// Refuses commands that may change something, if the request has a token for reading.
    pub(super) fn check_reading<'w>(&self, commands: impl Iterator<Item = Args<'w>>) -> Result<(), Answer> {
        if !self.reads_only {
            return Ok(());
        }
        // Invalid commands can be skipped, because they are never executed.
        let writes = |spec: &&CommandSpec| !spec.flags.has(Flags::READONLY);
        let refused = commands.filter_map(|args| resolve(args).ok()).find(writes);
        match refused {
            None => Ok(()),
            Some(spec) => {
                let name = spec.name.to_ascii_uppercase().replace('|', " ");
                let text = format!("NOPERM this session only reads, and {name} is not flagged readonly");
                Err(Answer::text(StatusCode::FORBIDDEN, text))
            }
        }
    }

    /// Returns whether the user may see why the node is not ready.
    pub(super) fn may_know(&self) -> bool {
        let Some(info) = find(b"info") else { return false };
        let here = Namespace { id: NamespaceId::ZERO, name: &String::new };
        self.rights.check(info, Args::new(&[b"INFO"]), here).is_ok()
    }

    /// Records an administrative action in the audit log.
    pub(super) fn tell(&self, event: &'static str, field: &'static str, name: &[u8]) {
        let event = audit::Event::new(event).with("user", self.rights.user());
        let event = event.with("client", self.address.to_string()).with("protocol", "http");
        self.shared.audit.add(event.with(field, name));
    }

    /// Rejects a request for a route that the user may not use. Routes with keys in the body check those keys
    /// once the body has been read.
    pub(super) fn permit(
        &self,
        to: To,
        method: &Method,
        names: &[Vec<u8>],
        query: &Query,
    ) -> Result<(), Answer> {
        let is_checked_later = matches!((to, method), (To::Commands, _) | (To::Session, &Method::POST));
        if self.reads_only && *method != Method::GET && !is_checked_later {
            return Err(Answer::text(StatusCode::FORBIDDEN, "NOPERM this session only reads"));
        }
        // The routes that an operator needs to diagnose and recover a cluster without a majority stay
        // available.
        let is_for_recovery =
            matches!(to, To::Status | To::Cluster | To::Metrics | To::Health | To::MayStop | To::Recover);
        if !is_for_recovery && self.shared.acl.is_stale(self.rights.user()) {
            return Err(Answer::text(StatusCode::SERVICE_UNAVAILABLE, crate::acl::STALE_USERS));
        }
        if self.rights.is_all() {
            return Ok(());
        }
        let name = |at: usize| names.get(at).map(Vec::as_slice).unwrap_or_default();
        let parameter = |name: &str| query.get(name).unwrap_or_default();
        let on_key = |namespace: NamespaceId, key: &[u8]| match *method {
            Method::PUT => self.check(namespace, &[b"SET", key, b""]),
            Method::DELETE => self.check(namespace, &[b"DEL", key]),
            _ => self.check(namespace, &[b"GET", key]),
        };
        let zero = NamespaceId::ZERO;
        match to {
            To::Entity => on_key(NamespaceId::ENTITY, parameter("id")),
            To::Entities => self.check_all(Some(NamespaceId::ENTITY), "get"),
            To::Get | To::Delete => on_key(zero, parameter("key")),
            To::Namespaces => self.check(zero, &[b"NAMESPACE", b"LIST"]),
            To::Namespace => {
                let command: &[u8] = match *method {
                    Method::DELETE => b"DROP",
                    Method::PUT if self.shared.node.namespace(name(0)).is_some() => b"SET",
                    Method::PUT => b"CREATE",
                    _ => b"LIST",
                };
                self.check(zero, &[b"NAMESPACE", command, name(0)])?;
                self.check_name(name(0))
            }
            To::Keys => self.check(self.named(name(0))?, &[b"SCAN", b"0"]),
            To::Key => on_key(self.named(name(0))?, name(1)),
            To::Batch | To::Commands => self.named(name(0)).map(drop),
            To::Status | To::History | To::Cluster | To::Verify | To::Metrics | To::MayStop => {
                self.check(zero, &[b"INFO"])
            }
            To::Remove | To::RemoveLost | To::Recover => self.check(zero, &[b"NODE", b"REMOVE", name(0)]),
            To::Drain => self.check(zero, &[b"NODE", b"DRAIN", name(0)]),
            // Both reveal what a node is doing.
            To::SlowLog | To::Log => self.check(zero, &[b"SLOWLOG", b"GET"]),
            To::Clients => self.check(zero, &[b"CLIENT", b"LIST"]),
            To::Client => self.check(zero, &[b"CLIENT", b"KILL"]),
            // Only keys that the user may read are reported.
            To::HotKeys => self.check(zero, &[b"HOTKEYS", b"GET"]),
            To::Backup => self.check_all(None, "save"),
            // The keys of `POST /set` and the password of a session are in the body. The other routes reveal
            // nothing.
            To::Set | To::Session | To::CommandList | To::Document | To::Health => Ok(()),
        }
    }

    /// Looks up a namespace by name. A name that the user may not use is denied whether or not it exists, so
    /// that names cannot be probed.
    fn named(&self, name: &[u8]) -> Result<NamespaceId, Answer> {
        self.check_name(name)?;
        super::namespaces::named(self.shared, name)
    }

    fn check_name(&self, name: &[u8]) -> Result<(), Answer> {
        if self.rights.may_name(name) {
            return Ok(());
        }
        let select = find(b"select");
        let refused = || Answer::text(StatusCode::FORBIDDEN, "NOPERM No permissions to access a database");
        Err(select.map_or_else(refused, |spec| self.refuse(spec, &Denied::Database)))
    }
}
