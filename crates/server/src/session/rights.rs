//! Authentication and permission checks for a connection.

use super::Session;
use crate::acl::{DEFAULT, Denied, Event, Namespace, Rights};
use crate::audit;
use crate::endpoint::Endpoint;
use bytes::Bytes;
use kvorum_model::{Args, CommandSpec, ErrorReply, Flags, Reply, Run};
use kvorum_node::{NamespaceId, Request};
use std::sync::Arc;

/// The user of a connection and that user's permissions.
pub(crate) struct Login {
    /// Whether the client has given a password, or needed none when the connection was opened.
    is_known: bool,
    /// Whether clients currently need no password.
    is_open: bool,
    /// Whether the connection was opened before the node knew the users of its cluster.
    is_early: bool,
    pub(super) rights: Arc<Rights>,
    /// Whether the client may run the commands that its user is permitted to run.
    is_admitted: bool,
    /// Whether every command is allowed. For most users no other check is needed.
    pub(super) is_free: bool,
}

impl Login {
    /// Creates the login state of a new connection.
    pub(super) fn new(rights: Arc<Rights>) -> Login {
        Login { is_known: false, is_open: false, is_early: false, rights, is_admitted: false, is_free: false }
    }
}

impl Session {
    /// Logs a new connection in as the user of the client's certificate. Otherwise the connection starts as
    /// `default`, and is authenticated if that user currently needs no password.
    pub(super) fn begin_login(&mut self) {
        self.renew_rights();
        self.login.is_known |= self.login.is_open;
        self.login.is_early = !self.shared.node.knows_users();
        self.renew_rights();
        let Some(names) = self.client.certificate() else { return };
        self.shared.audit.add(if self.login.is_known {
            self.event("login")
        } else {
            // A name in a certificate is no secret.
            let name = names.first().map_or("", String::as_str);
            self.described(audit::Event::new("login_failed").with("object", name))
        });
    }

    /// Reloads the user's current permissions.
    pub(super) fn renew_rights(&mut self) {
        let table = self.shared.acl.table();
        let login = &mut self.login;
        let certificate = self.client.certificate();
        // A client that presents a certificate is either the user that it names or must authenticate.
        login.is_open = table.is_open(&self.settings) && certificate.is_none();
        if login.is_early && self.shared.node.knows_users() {
            (login.is_early, login.is_known) = (false, false);
        }
        if !login.is_known
            && let Some(rights) = certificate.and_then(|names| table.named(names))
        {
            self.client.set_user(rights.user().clone());
            (login.rights, login.is_known) = (rights, true);
        }
        match table.rights(login.rights.user()) {
            Some(rights) => login.rights = rights,
            // The user was deleted: the connection is about to be closed.
            None => (login.is_known, self.closing) = (false, true),
        }
        let is_ready = !login.is_early
            && !self.shared.acl.is_awaited()
            && !self.shared.acl.is_stale(login.rights.user());
        let is_open = login.is_open && login.rights.user() == DEFAULT;
        login.is_admitted = is_ready && (login.is_known || is_open);
        login.is_free = login.is_admitted && login.rights.is_all();
        self.node.rules = self.login.rights.script_rules().cloned();
        self.client.set_known(self.is_authenticated());
    }

    /// Whether the client is logged in, or needs no password.
    pub(crate) fn is_authenticated(&self) -> bool {
        let login = &self.login;
        login.is_known || login.is_open && login.rights.user() == DEFAULT
    }

    /// Whether the user may do everything.
    pub(crate) fn is_free(&self) -> bool {
        self.login.is_free
    }

    /// Authenticates the connection as the user with these permissions.
    pub(crate) fn take_rights(&mut self, rights: Arc<Rights>) {
        self.client.set_user(rights.user().clone());
        self.login.rights = rights;
        self.login.is_known = true;
        self.renew_rights();
    }

    /// Checks the credentials of `AUTH` or of the `AUTH` option of `HELLO`.
    pub(super) fn log_in(&mut self, user: &[u8], password: &[u8]) -> Result<(), ErrorReply> {
        self.settings();
        let table = self.shared.acl.table();
        if let Some(rights) = table.log_in(&self.settings, user, password) {
            self.take_rights(rights);
            self.shared.audit.add(self.event("login"));
            return Ok(());
        }
        self.shared.logins.fail(self.client.address().ip(), crate::time::now());
        // Passwords are sometimes typed in place of the user name, so unknown names are not recorded.
        let name = table.rights(user).map(|rights| rights.user().clone()).unwrap_or_default();
        self.log_refusal("auth", Bytes::from_static(b"AUTH"), name.clone());
        let event = audit::Event::new("login_failed");
        let event = if name.is_empty() { event } else { event.with("user", name) };
        self.shared.audit.add(self.described(event));
        Err(ErrorReply::new("WRONGPASS invalid username-password pair or user is disabled."))
    }

    /// Returns `true` if a quick check shows that the user may run a command. All fast paths call this;
    /// [`Session::permit`] decides the remaining cases.
    pub(crate) fn surely_may(&self, spec: &'static CommandSpec, args: Args<'_>) -> bool {
        if self.login.is_free {
            return true;
        }
        let name = || self.shared.name_of(self.namespace);
        let namespace = Namespace { id: self.namespace, name: &name };
        // Queued commands may belong to another namespace.
        self.login.is_admitted
            && self.queue.is_none()
            && self.login.rights.surely_allow(spec, args, namespace)
    }

    /// Refuses a command that the user may not run.
    pub(super) fn permit(&self, spec: &'static CommandSpec, args: Args<'_>) -> Result<(), ErrorReply> {
        if spec.flags.has(Flags::NO_AUTH) {
            return Ok(());
        }
        if self.shared.acl.is_awaited() || self.login.is_early && spec.flags.has(Flags::ADMIN) {
            return Err(ErrorReply::new("LOADING the node does not know its users yet"));
        }
        if !self.is_authenticated() {
            return Err(ErrorReply::new("NOAUTH Authentication required."));
        }
        if self.shared.acl.is_stale(self.login.rights.user()) && !matches!(spec.name, "info" | "ping") {
            return Err(ErrorReply::new(crate::acl::STALE_USERS));
        }
        let namespace = self.queue.as_ref().and_then(|queue| queue.namespace).unwrap_or(self.namespace);
        self.check_rights(spec, args, namespace).map_err(|error| {
            ErrorReply::new(if error.starts_with("ERR ") { error } else { format!("NOPERM {error}") })
        })
    }

    /// Checks a command again after it has been blocked, in case the user may no longer run it.
    pub(crate) fn permit_again(
        &mut self,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) -> Result<(), ErrorReply> {
        self.settings();
        if self.surely_may(spec, args) { Ok(()) } else { self.permit(spec, args) }
    }

    /// Checks whether the user may run a command in a namespace. A denial is logged, and its message is
    /// returned as the error.
    pub(super) fn check_rights(
        &self,
        spec: &'static CommandSpec,
        args: Args<'_>,
        namespace: NamespaceId,
    ) -> Result<(), String> {
        let (rights, name) = (&self.login.rights, || self.shared.name_of(namespace));
        let namespace = Namespace { id: namespace, name: &name };
        match rights.check(spec, args, namespace) {
            Ok(()) => rights.check_made_keys(spec, args, namespace).map_err(|error| error.text().to_owned()),
            Err(denied) => {
                self.deny(spec, &denied, &name());
                Err(rights.error(spec, &denied))
            }
        }
    }

    fn deny(&self, spec: &CommandSpec, denied: &Denied, namespace: &str) {
        self.log_refusal(denied.reason(), denied.object(spec), self.login.rights.user().clone());
        let event = self.described(denied.event(spec, self.login.rights.user()));
        self.shared.audit.add(event.with("namespace", namespace));
    }

    fn log_refusal(&self, reason: &'static str, object: Bytes, user: Bytes) {
        let context = if self.queue.is_some() { "multi" } else { "toplevel" };
        let client = self.client.line(crate::time::now(), &self.shared.node.namespaces().list());
        let entries_max = self.settings.acl_log_entries_max;
        self.shared.acl.log.add(Event { reason, context, object, user, client }, entries_max);
    }

    /// An event of the audit log, with the user and the connection.
    pub(crate) fn event(&self, name: &'static str) -> audit::Event {
        self.described(audit::Event::new(name).with("user", self.login.rights.user()))
    }

    fn described(&self, event: audit::Event) -> audit::Event {
        let protocol = if self.client.endpoint == Endpoint::Http { "http" } else { "resp" };
        let event = event.with("client", self.client.address().to_string()).number("id", self.client.id);
        event.with("protocol", protocol)
    }

    /// Removes the keys from replies that the user may not see.
    pub(crate) fn filter(&self, requests: &[Request<'_>], replies: &mut [Reply]) {
        if self.login.is_free {
            return;
        }
        let tells_keys = |request: &Request<'_>| matches!(request.spec.run, Run::Keyspace(_));
        for (request, reply) in requests.iter().zip(replies).filter(|(request, _)| tells_keys(request)) {
            let name = || self.shared.name_of(request.namespace);
            let namespace = Namespace { id: request.namespace, name: &name };
            self.login.rights.filter(request.spec, Some(namespace), reply);
        }
    }
}
