//! Permission checks for HTTP requests. Each route requires the permission of a corresponding command. The
//! routes are matched exhaustively here, so that a new route cannot be added without a check.

use super::answer::ShortResponse;
use super::query::Query;
use crate::acl::audit;
use crate::acl::{Denied, Event, KeyVisibility, Namespace, Rights};
use crate::clients::Client;
use crate::shared::Shared;
use bytes::Bytes;
use hyper::{Method, StatusCode};
use kvorum_model::{Args, CommandSpec, Flags, find, resolve};
use kvorum_node::NamespaceId;
use std::sync::Arc;

/// The handler of a route.
#[derive(Clone, Copy)]
pub(super) enum Handler {
    Entity,
    Entities,
    Get,
    Set,
    Delete,
    Namespaces,
    Namespace,
    Keys,
    Key,
    KeyHistory,
    Changes,
    Batch,
    Commands,
    Status,
    History,
    HotKeys,
    SlowLog,
    Log,
    Clients,
    Client,
    Cancel,
    Diagnostics,
    Session,
    CommandList,
    Cluster,
    Verify,
    Remove,
    RemoveLost,
    Drain,
    MayStop,
    StopPermit,
    Recover,
    Upgrade,
    Backup,
    Document,
    Metrics,
    Health,
}

/// The user of a request.
#[derive(Clone)]
pub(super) struct Caller<'c> {
    pub(super) shared: &'c Shared,
    /// The rights with which the request was admitted.
    pub(super) rights: Arc<Rights>,
    pub(super) client: &'c Arc<Client>,
    /// Whether the request was authenticated with a read-only session token.
    pub(super) reads_only: bool,
}

impl Caller<'_> {
    /// Returns the rights that the user has now. They may have changed while the body was received.
    pub(super) fn current_rights(&self) -> Arc<Rights> {
        self.shared.acl.table().current_rights(self.rights.identity()).unwrap_or_default()
    }

    /// Fails with 403 unless the user may run this command in the namespace. `words` need not be a complete
    /// command, because only the names in it are checked.
    pub(super) fn check(&self, namespace: NamespaceId, words: &[&[u8]]) -> Result<(), ShortResponse> {
        if self.current_rights().is_all() {
            return Ok(());
        }

        let args = Args::new(words);
        // Subcommands are named like `client|list`, and take precedence.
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
    ) -> Result<(), ShortResponse> {
        let name = || self.shared.name_of(namespace);
        let scope = Namespace { id: namespace, name: &name };
        self.current_rights()
            .check_on(&self.shared.node, spec, args, scope)
            .map_err(|denied| self.refuse(spec, &denied))
    }

    /// Refuses the request unless the user may run `command` on all keys of `namespace`, or of all namespaces
    /// if it is `None`.
    fn check_all(&self, namespace: Option<NamespaceId>, command: &str) -> Result<(), ShortResponse> {
        let Some(spec) = find(command.as_bytes()) else { return Ok(()) };
        let is_allowed = match namespace {
            None => self.rights.may_read_everything(spec),
            Some(namespace) => {
                let name = || self.shared.name_of(namespace);
                self.rights.may_read_all(spec, Namespace { id: namespace, name: &name })
            }
        };

        // No particular key is at fault, so the refusal names the key `*`.
        if is_allowed { Ok(()) } else { Err(self.refuse(spec, &Denied::Key(0, Bytes::from_static(b"*")))) }
    }

    /// Records a denied command in the audit log and the ACL log, and returns the 403 response.
    fn refuse(&self, spec: &CommandSpec, denied: &Denied) -> ShortResponse {
        let user = self.rights.user().clone();
        let client = self.client.address().to_string();
        let event = denied.event(spec, &user).with("client", &client);
        self.shared.audit.add(event.with("protocol", "http"));

        let reason = denied.reason();
        let object = denied.object(spec);
        let client = format!("addr={client} cmd={} user={}", spec.name, String::from_utf8_lossy(&user));
        let entries_max = self.shared.settings().acl_log_entries_max;
        self.shared.acl.log.add(Event { reason, context: "toplevel", object, user, client }, entries_max);

        ShortResponse::text(StatusCode::FORBIDDEN, format!("NOPERM {}", self.rights.error(spec, denied)))
    }

    /// Whether the user may see a key in a listing.
    pub(super) fn sees(&self, namespace: NamespaceId, key: &[u8]) -> bool {
        let name = || self.shared.name_of(namespace);
        find(b"scan").is_some_and(|spec| {
            self.rights.may_see(spec, Some(Namespace { id: namespace, name: &name }), key)
        })
    }

    /// Returns which of the keys that start with `prefix` the user may see in a listing.
    pub(super) fn visibility_under(&self, namespace: NamespaceId, prefix: &[u8]) -> KeyVisibility {
        let name = || self.shared.name_of(namespace);
        match find(b"scan") {
            Some(spec) if !self.rights.is_all() => {
                self.rights.visibility_under(spec, Namespace { id: namespace, name: &name }, prefix)
            }
            _ => KeyVisibility::All,
        }
    }

    /// Refuses commands that are not flagged read-only if the request was authenticated with a read-only
    /// session token.
    pub(super) fn check_reading<'w>(
        &self,
        commands: impl Iterator<Item = Args<'w>>,
    ) -> Result<(), ShortResponse> {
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
                let text = format!("NOPERM this session is read-only, and {name} is not flagged readonly");
                Err(ShortResponse::text(StatusCode::FORBIDDEN, text))
            }
        }
    }

    /// Returns whether the user may see why the node is not ready.
    pub(super) fn may_see_readiness_reason(&self) -> bool {
        let Some(info) = find(b"info") else { return false };
        let scope = Namespace { id: NamespaceId::ZERO, name: &String::new };
        self.rights.check(info, Args::new(&[b"INFO"]), scope).is_ok()
    }

    /// Records an administrative action in the audit log.
    pub(super) fn audit_action(&self, event: &'static str, field: &'static str, name: &[u8]) {
        self.shared.audit.add(self.event(event).with(field, name));
    }

    /// Creates an audit event with the user and the address of the request.
    pub(super) fn event(&self, name: &'static str) -> audit::Event {
        let event = audit::Event::new(name).with("user", self.rights.user());
        event.with("client", self.client.address().to_string()).with("protocol", "http")
    }

    /// Rejects a request for a route that the user may not use. Routes with keys in the body check those keys
    /// once the body has been read. Each route needs the permission for a corresponding Redis command, which is not
    /// executed. `names` are the variable segments of the path, such as the namespace and the key.
    ///
    /// It also refuses writes with a read-only session token, and most requests while the node is cut off from its
    /// cluster and may have missed a change to the user.
    pub(super) fn permit(
        &self,
        to: Handler,
        method: &Method,
        names: &[Vec<u8>],
        query: &Query,
    ) -> Result<(), ShortResponse> {
        // Commands are checked one by one later, and logging in or out changes no data.
        let may_write = *method != Method::GET && !matches!(to, Handler::Commands | Handler::Session);
        if self.reads_only && may_write {
            return Err(ShortResponse::text(StatusCode::FORBIDDEN, "NOPERM this session is read-only"));
        }

        // The routes that an operator needs to diagnose and recover a cluster without a majority stay
        // available.
        let is_for_recovery = matches!(
            to,
            Handler::Status
                | Handler::Cluster
                | Handler::Metrics
                | Handler::Health
                | Handler::MayStop
                | Handler::StopPermit
                | Handler::Recover
        );
        // A login has no user yet, so its route checks the one that it names.
        let is_login = matches!(to, Handler::Session) && *method == Method::POST;
        if !is_for_recovery && !is_login && self.shared.acl.is_stale(self.rights.user()) {
            return Err(ShortResponse::text(StatusCode::SERVICE_UNAVAILABLE, crate::acl::STALE_USERS));
        }

        if self.rights.is_all() {
            return Ok(());
        }

        let name = |index: usize| names.get(index).map(Vec::as_slice).unwrap_or_default();
        let parameter = |name: &str| query.get(name).unwrap_or_default();
        let on_key = |namespace: NamespaceId, key: &[u8]| match *method {
            Method::PUT => self.check(namespace, &[b"SET", key, b""]),
            Method::DELETE => self.check(namespace, &[b"DEL", key]),
            _ => self.check(namespace, &[b"GET", key]),
        };
        let zero = NamespaceId::ZERO;

        match to {
            Handler::Entity => on_key(NamespaceId::ENTITY, parameter("id")),
            Handler::Entities => self.check_all(Some(NamespaceId::ENTITY), "get"),
            Handler::Get | Handler::Delete => on_key(zero, parameter("key")),
            Handler::Namespaces => self.check(zero, &[b"NAMESPACE", b"LIST"]),
            Handler::Namespace => self.permit_namespace(method, name(0)),
            Handler::Keys => self.check(self.named(name(0))?, &[b"SCAN", b"0"]),
            Handler::Key => on_key(self.named(name(0))?, name(1)),
            Handler::KeyHistory => self.check(self.named(name(0))?, &[b"HISTORY", name(1)]),
            Handler::Changes => self.check(self.named(name(0))?, &[b"CHANGES", b"$"]),
            // Only the namespace can be checked here, because the commands are in the body.
            Handler::Batch | Handler::Commands => self.named(name(0)).map(drop),
            Handler::Status
            | Handler::History
            | Handler::Cluster
            | Handler::Verify
            | Handler::Metrics
            | Handler::MayStop => self.check(zero, &[b"INFO"]),
            Handler::Remove | Handler::RemoveLost | Handler::Recover => {
                self.check(zero, &[b"NODE", b"REMOVE", name(0)])
            }
            Handler::Upgrade if method == Method::GET => self.check(zero, &[b"INFO"]),
            // Finalizing an upgrade, like cancelling an operation below, has no command, and borrows this permission.
            Handler::Upgrade => self.check(zero, &[b"NODE", b"REMOVE", b""]),
            Handler::Drain | Handler::StopPermit => self.check(zero, &[b"NODE", b"DRAIN", name(0)]),
            // The slow log and the node's log both reveal what a node is doing, so they need the same
            // permission.
            Handler::SlowLog | Handler::Log => self.check(zero, &[b"SLOWLOG", b"GET"]),
            Handler::Cancel => self.check(zero, &[b"NODE", b"REMOVE", b""]),
            Handler::Diagnostics => {
                let needed: [&[&[u8]]; 3] = [&[b"INFO"], &[b"SLOWLOG", b"GET"], &[b"CONFIG", b"GET", b"*"]];
                needed.into_iter().try_for_each(|words| self.check(zero, words))
            }
            Handler::Clients => self.check(zero, &[b"CLIENT", b"LIST"]),
            Handler::Client => self.check(zero, &[b"CLIENT", b"KILL"]),
            // The handler also filters its response, so that it lists only keys that the user may read.
            Handler::HotKeys => self.check(zero, &[b"HOTKEYS", b"GET"]),
            Handler::Backup => self.check_all(None, "save"),
            // `POST /set` and the login route do their own checks, because their keys or password are in the
            // body. The other routes here reveal no data.
            Handler::Set | Handler::Session | Handler::CommandList | Handler::Document | Handler::Health => {
                Ok(())
            }
        }
    }

    /// Checks a request that reads, changes, creates or drops the namespace `name`.
    fn permit_namespace(&self, method: &Method, name: &[u8]) -> Result<(), ShortResponse> {
        let command: &[u8] = match *method {
            Method::DELETE => b"DROP",
            Method::PUT if self.shared.node.namespace(name).is_some() => b"SET",
            Method::PUT => b"CREATE",
            _ => b"LIST",
        };
        self.check(NamespaceId::ZERO, &[b"NAMESPACE", command, name])?;

        // `NAMESPACE LIST` takes no name, so for a read the check above is not enough: the same ACL selector must allow
        // both the command and the namespace.
        let is_allowed = command != b"LIST" || self.rights.may_observe("namespace|list", name);
        if is_allowed { self.check_name(name) } else { Err(self.refuse_namespace()) }
    }

    /// Looks up a namespace by name. A name that the user may not use is denied whether or not it exists, so
    /// that names cannot be probed.
    fn named(&self, name: &[u8]) -> Result<NamespaceId, ShortResponse> {
        self.check_name(name)?;
        super::routes::namespaces::named(self.shared, name)
    }

    fn check_name(&self, name: &[u8]) -> Result<(), ShortResponse> {
        if self.rights.may_use_namespace(name) { Ok(()) } else { Err(self.refuse_namespace()) }
    }

    fn refuse_namespace(&self) -> ShortResponse {
        match find(b"select") {
            Some(spec) => self.refuse(spec, &Denied::Database),
            None => ShortResponse::text(StatusCode::FORBIDDEN, "NOPERM No permissions to access a database"),
        }
    }
}
