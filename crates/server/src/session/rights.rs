//! Authentication and permission checks for a connection.

use super::Session;
use super::kinds::{frames_writes, routes_writes};
use crate::acl::audit;
use crate::acl::limits::Seat;
use crate::acl::trust::NO_USERS;
use crate::acl::{DEFAULT, Denied, Event, Namespace, Rights, check_debug};
use crate::base::endpoint::Endpoint;
use crate::observe::slow_log::Entry;
use bytes::Bytes;
use kvorum_model::SessionCommand;
use kvorum_model::{Args, Code, CommandSpec, ErrorReply, Flags, Reply, Run, resolve};
use kvorum_node::{NamespaceId, Request};
use std::sync::Arc;

/// The user of a connection and that user's permissions.
pub(crate) struct Login {
    /// Whether the client has given a password, or needed none when the connection was opened.
    is_logged_in: bool,
    /// Whether clients currently need no password.
    is_open: bool,
    /// Whether the connection was opened while the node's copy of the ACL users may have been out of date,
    /// and its login has not been checked again since.
    is_early: bool,
    /// Whether the audit log has a failed login for the client's certificate, and no successful one since.
    is_certificate_refused: bool,
    pub(super) rights: Arc<Rights>,
    /// Whether the client may run the commands that its user is permitted to run.
    is_admitted: bool,
    /// Whether every command is allowed. For most users no other check is needed.
    pub(super) is_unrestricted: bool,
    seat: Option<Seat>,
}

impl Login {
    /// Creates the login state of a new connection.
    pub(super) fn new(rights: Arc<Rights>) -> Login {
        Login {
            is_logged_in: false,
            is_open: false,
            is_early: false,
            is_certificate_refused: false,
            rights,
            is_admitted: false,
            is_unrestricted: false,
            seat: None,
        }
    }
}

/// The delay before the reply to a wrong password.
pub(crate) const FAILED_LOGIN_PAUSE: std::time::Duration = std::time::Duration::from_millis(100);

/// Slows down password guessing, by a pause for each wrong password that the reply to a command or transaction reports.
/// A lockout would let attackers lock out other users.
pub(crate) async fn pause_after_failed_logins(reply: &Reply) {
    let replies = match reply {
        Reply::Array(replies) => replies.as_slice(),
        reply => std::slice::from_ref(reply),
    };

    for reply in replies {
        if reply.error().is_some_and(|error| error.code() == Code::WrongPass) {
            Box::pin(tokio::time::sleep(FAILED_LOGIN_PAUSE)).await;
        }
    }
}

/// Returns whether a command is `PING`, `INFO` or `READY`, which are allowed even while the node's copy of the ACL
/// users may be out of date.
fn is_health_check(spec: &CommandSpec) -> bool {
    matches!(spec.name, "info" | "ping" | "ready")
}

impl Session {
    /// Logs a new connection in as the user of the client's certificate. Otherwise the connection starts as
    /// `default`, and is authenticated if that user currently needs no password. The outcome for a certificate is
    /// recorded in the audit log.
    pub(super) fn begin_login(&mut self) {
        // If the node's copy of the users may be out of date, `wait_for_users` repeats this login later.
        self.login.is_early = !self.shared.acl.trust.holds();
        self.log_in_without_password();

        let Some(names) = self.client.certificate() else { return };
        self.login.is_certificate_refused = !self.login.is_logged_in;
        let event = if self.login.is_logged_in {
            self.event("login")
        } else {
            // Unlike a typed user name, a name in a certificate cannot be a password, so it may be logged.
            let name = names.first().map_or("", String::as_str);
            self.with_connection(audit::Event::new("login_failed").with("object", name))
        };
        self.shared.audit.add(event);
    }

    /// Returns whether commands must first go through [`Session::wait_for_users`], because the node's copy of
    /// the ACL users may be out of date, or may have been when the connection was opened.
    pub(crate) fn needs_users(&self) -> bool {
        self.login.is_early || !self.shared.acl.trust.holds()
    }

    /// Waits until the node has caught up with the cluster's changes to ACL users, unless `commands` are only
    /// health checks. A connection that was opened before then is logged in again, like a new one.
    pub(crate) async fn wait_for_users(&mut self, commands: &[Args<'_>]) {
        let trust = &self.shared.acl.trust;
        let may_skip = commands.iter().all(|args| resolve(*args).is_ok_and(is_health_check));
        let is_trusted = if may_skip { trust.holds() } else { trust.wait().await };

        // Reload the permissions, which may have changed during the wait.
        self.settings();
        if is_trusted && self.login.is_early {
            self.login.is_early = false;
            self.login.is_logged_in = false;
            self.log_in_without_password();
        }
    }

    /// Logs the connection in if its TLS client certificate names a user, or if its user is `default` and
    /// needs no password.
    fn log_in_without_password(&mut self) {
        // The first reload tries the certificate and updates `is_open`. The second applies `is_logged_in`.
        self.reload_rights();
        self.login.is_logged_in |= self.login.is_open && self.login.rights.user() == DEFAULT;
        self.reload_rights();
    }

    /// Reloads the user's current permissions, and recomputes whether the connection may run commands. A client that is
    /// not logged in becomes the user that its certificate names. If the user has been deleted, the connection is
    /// marked for closing.
    ///
    /// `is_early` means that the connection was opened while the node's copy of the users may have been out of date.
    pub(super) fn reload_rights(&mut self) {
        let table = self.shared.acl.table();
        let login = &mut self.login;
        let certificate = self.client.certificate();

        // A client that presents a certificate is either the user that it names or must authenticate.
        login.is_open = table.is_open(&self.settings) && certificate.is_none();

        // A certificate that was refused at first may name a user by now. The audit log must then get the login too.
        let mut is_late_login = false;
        if !login.is_logged_in
            && let Some(rights) = certificate.and_then(|names| table.rights_by_certificate(names))
        {
            self.client.set_user(rights.identity());
            login.rights = rights;
            login.is_logged_in = true;
            is_late_login = std::mem::take(&mut login.is_certificate_refused);
        }

        match table.current_rights(login.rights.identity()) {
            Some(rights) => login.rights = rights,
            // The user was deleted: the connection is about to be closed.
            None => {
                login.is_logged_in = false;
                self.closing = true;
            }
        }

        let are_users_current = !login.is_early
            && !self.shared.acl.is_awaited()
            && !self.shared.acl.is_stale(login.rights.user());
        let needs_no_password = login.is_open && login.rights.user() == DEFAULT;
        login.is_admitted = are_users_current && (login.is_logged_in || needs_no_password);
        login.is_unrestricted = login.is_admitted && login.rights.is_all();

        self.node.rules = self.login.rights.script_rules().cloned();
        self.client.set_authenticated(self.is_authenticated() || self.is_anonymous_sentinel_client());
        if is_late_login {
            self.shared.audit.add(self.event("login"));
        }
    }

    /// Whether the client is logged in, or needs no password.
    pub(crate) fn is_authenticated(&self) -> bool {
        let login = &self.login;
        login.is_logged_in || login.is_open && login.rights.user() == DEFAULT
    }

    /// Whether the client may use the Sentinel listener although it has not authenticated.
    pub(super) fn is_anonymous_sentinel_client(&self) -> bool {
        self.client.endpoint == Endpoint::Sentinel && !self.settings.sentinel_auth && !self.is_authenticated()
    }

    /// Refuses an unauthenticated client of the Sentinel listener if that listener requires authentication.
    /// Any authenticated user is accepted, whatever its permissions.
    pub(crate) fn permit_sentinel(&self) -> Result<(), ErrorReply> {
        if self.is_anonymous_sentinel_client() || self.is_authenticated() && !self.login.is_early {
            return Ok(());
        }
        Err(ErrorReply::new(if self.login.is_early { NO_USERS } else { "NOAUTH Authentication required." }))
    }

    /// Whether the Sentinel listener may reveal a namespace to the client.
    pub(crate) fn may_discover(&self, namespace: &str) -> bool {
        !self.settings.sentinel_auth || self.login.rights.may_use_namespace(namespace.as_bytes())
    }

    /// Returns a predicate for the namespaces whose entries the output of `command` may include.
    pub(super) fn observable(&self, command: &str) -> impl Fn(NamespaceId) -> bool + use<> {
        let rights = &self.login.rights;
        let allowed: Option<Vec<NamespaceId>> = if rights.may_observe_all(command) {
            None
        } else {
            let namespaces = self.shared.node.namespaces().list().into_iter();
            let visible =
                namespaces.filter(|namespace| rights.may_observe(command, namespace.name.as_bytes()));
            Some(visible.map(|namespace| namespace.id).collect())
        };
        move |namespace| allowed.as_ref().is_none_or(|allowed| allowed.contains(&namespace))
    }

    /// Returns a predicate for the entries of the slow log that `command` may show, count or remove.
    pub(super) fn slow_entries(&self, command: &'static str) -> impl Fn(&Entry) -> bool {
        move |entry| {
            let words: Vec<&[u8]> = entry.words.iter().map(Bytes::as_ref).collect();
            let rights = &self.login.rights;
            rights.is_all()
                || rights.may_watch(
                    command,
                    self.shared.name_of(entry.namespace).as_bytes(),
                    Args::new(&words),
                )
        }
    }

    /// Returns whether the command is a `SCAN` that may examine keys that the user may not see.
    pub(super) fn scans_hidden_keys(&self, spec: &'static CommandSpec, args: Args<'_>) -> bool {
        let id = self.namespace_of_next_command();
        let name = || self.shared.name_of(id);
        !self.login.is_unrestricted
            && self.login.rights.scans_hidden_keys(spec, args, Namespace { id, name: &name })
    }

    /// Whether the user may do everything.
    pub(crate) fn is_unrestricted(&self) -> bool {
        self.login.is_unrestricted
    }

    /// Authenticates the connection as the user with these permissions.
    pub(crate) fn take_rights(&mut self, rights: Arc<Rights>) {
        self.client.set_user(rights.identity());
        self.login.rights = rights;
        self.login.is_logged_in = true;
        self.reload_rights();
    }

    /// Checks the credentials of `AUTH` or of the `AUTH` option of `HELLO`. On success the connection becomes that
    /// user, unless the user's limit on connections is reached. A failure is counted and logged.
    pub(super) fn log_in(&mut self, user: &[u8], password: &[u8]) -> Result<(), ErrorReply> {
        // Reload the settings, because `requirepass` may have changed.
        self.settings();
        let table = self.shared.acl.table();
        if let Some(rights) = table.log_in(&self.settings, user, password) {
            // A seat is a place under `max-connections`. The same user keeps the one that it has.
            if rights.user() != self.login.rights.user() || self.login.seat.is_none() {
                self.login.seat = self.seat_for(&rights)?;
            }
            self.take_rights(rights);
            self.shared.audit.add(self.event("login"));
            return Ok(());
        }

        self.shared.logins.fail(self.client.address().ip(), crate::base::time::now());
        // Passwords are sometimes typed in place of the user name, so unknown names are not recorded.
        let name = table.rights(user).map(|rights| rights.user().clone()).unwrap_or_default();
        let is_exec = false;
        self.log_refusal("auth", Bytes::from_static(b"AUTH"), name.clone(), is_exec);

        let event = audit::Event::new("login_failed");
        let event = if name.is_empty() { event } else { event.with("user", name) };
        self.shared.audit.add(self.with_connection(event));
        Err(ErrorReply::new("WRONGPASS invalid username-password pair or user is disabled."))
    }

    /// Counts the connection towards its user's limit on connections.
    fn seat_for(&self, rights: &Rights) -> Result<Option<Seat>, ErrorReply> {
        // An HTTP request has its seat already.
        if matches!(self.client.endpoint, Endpoint::Http | Endpoint::Sentinel) {
            return Ok(None);
        }
        self.shared.acl.usages.connect(rights.user(), rights.limits)
    }

    /// Counts a command towards the limits of the user. Commands that only change the connection are never refused,
    /// because those after a refused `SELECT` or `MULTI` would have another effect.
    pub(super) fn check_limits(&mut self, spec: &CommandSpec) -> Result<(), ErrorReply> {
        let is_counted = matches!(
            spec.run,
            Run::Data(_)
                | Run::Keyspace(_)
                | Run::Session(SessionCommand::History | SessionCommand::Changes | SessionCommand::Search)
                | Run::Session(SessionCommand::IndexInfo | SessionCommand::IndexDrop)
                | Run::Session(
                    SessionCommand::Move | SessionCommand::CopyToDatabase | SessionCommand::FlushWithIndexes
                )
        ) || spec.is_publish();
        if !is_counted {
            return Ok(());
        }

        // A seat is a place under the user's `max-connections`. The connection has none yet if it needed no `AUTH`, or
        // is older than the limit.
        if self.login.seat.is_none() {
            self.login.seat = self.seat_for(&self.login.rights)?;
        }

        let rights = &self.login.rights;
        // A limit has already interrupted this pipeline, so its rest is refused without using up the user's rate.
        if self.is_throttled {
            return self.shared.acl.usages.refuse_request(rights.user(), rights.limits);
        }
        self.shared.acl.usages.request(rights.user(), rights.limits, crate::base::time::now())
    }

    /// Returns `true` if a quick check shows that the user may run a command. All fast paths call this;
    /// [`Session::permit`] decides the remaining cases.
    pub(crate) fn is_allowed_by_fast_path(&self, spec: &'static CommandSpec, args: Args<'_>) -> bool {
        if self.login.is_unrestricted {
            return true;
        }

        let name = || self.shared.name_of(self.namespace);
        let namespace = Namespace { id: self.namespace, name: &name };
        // The fast path does not apply inside `MULTI`, where a queued `SELECT` may have changed the
        // namespace.
        self.login.is_admitted
            && self.queue.is_none()
            && self.login.rights.allows_by_fast_path(spec, args, namespace)
    }

    /// Returns whether the user may run a data command, `MULTI`, `EXEC` or `PUBLISH`. A denial is not logged. Always
    /// returns `false` for a user with limits, whose commands must be admitted and counted one by one.
    pub(crate) fn is_allowed(&self, spec: &'static CommandSpec, args: Args<'_>) -> bool {
        if self.login.rights.limits.is_set()
            || check_debug(&self.settings, spec).is_err()
            || self.check_import(spec, args).is_err()
        {
            return false;
        }

        let rights = &self.login.rights;
        let name = || self.shared.name_of(self.namespace);
        let namespace = Namespace { id: self.namespace, name: &name };
        self.is_allowed_by_fast_path(spec, args)
            || self.login.is_admitted
                && rights.check(spec, args, namespace).is_ok()
                && rights.check_computed_keys(spec, args, namespace).is_ok()
    }

    /// Refuses a command if the client is not authenticated, if the node has not loaded its users or cannot trust its
    /// copy of them, or if the user's rules deny the command. Health checks and commands such as `MULTI` need no
    /// current copy.
    pub(super) fn permit(&self, spec: &'static CommandSpec, args: Args<'_>) -> Result<(), ErrorReply> {
        if spec.flags.has(Flags::NO_AUTH) {
            return Ok(());
        }

        // Either the node's credentials are still to be applied, or the connection was opened before the node had
        // caught up with the cluster's users.
        let lacks_users = self.shared.acl.is_awaited() || self.login.is_early && !is_health_check(spec);
        // Commands that frame writes, such as `MULTI` and `CLIENT REQUESTID`, are exempt. The writes behind them may
        // have been sent already, and could otherwise run outside their transaction or without their request id.
        if lacks_users && !(frames_writes(spec.run) && self.is_authenticated()) {
            return Err(ErrorReply::new(NO_USERS));
        }
        if !self.is_authenticated() {
            return Err(ErrorReply::new("NOAUTH Authentication required."));
        }

        // A node that is cut off from its cluster may have missed a change to the user.
        let uses_no_data = is_health_check(spec) || frames_writes(spec.run) || routes_writes(spec.run);
        if self.shared.acl.is_stale(self.login.rights.user()) && !uses_no_data {
            return Err(ErrorReply::new(crate::acl::STALE_USERS));
        }

        let namespace = self.namespace_of_next_command();
        let is_exec = false;
        self.check_rights(spec, args, namespace, is_exec).map_err(|error| {
            ErrorReply::new(if error.starts_with("ERR ") { error } else { format!("NOPERM {error}") })
        })
    }

    /// Checks a command again after it has been blocked, in case the user may no longer run it.
    pub(crate) fn permit_again(
        &mut self,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) -> Result<(), ErrorReply> {
        // Reload the permissions, which may have changed during the wait.
        self.settings();
        self.check_import(spec, args)?;
        if self.is_allowed_by_fast_path(spec, args) {
            return Ok(());
        }
        self.permit(spec, args).inspect_err(|_| self.shared.command_stats.rejected(args))
    }

    /// Checks whether the user may run a command in a namespace. A denial is logged, and its message is
    /// returned as the error. `is_exec` means that `EXEC` checks a queued command again.
    pub(super) fn check_rights(
        &self,
        spec: &'static CommandSpec,
        args: Args<'_>,
        namespace: NamespaceId,
        is_exec: bool,
    ) -> Result<(), String> {
        let rights = &self.login.rights;
        let name = || self.shared.name_of(namespace);
        let namespace = Namespace { id: namespace, name: &name };

        match rights.check_on(&self.shared.node, spec, args, namespace) {
            Ok(()) => {
                rights.check_computed_keys(spec, args, namespace).map_err(|error| error.text().to_owned())
            }
            Err(denied) => {
                self.deny(spec, &denied, &name(), is_exec);
                Err(rights.error(spec, &denied))
            }
        }
    }

    /// Logs that a command was denied because of keys that it does not name.
    pub(super) fn deny_keys(&self, spec: &CommandSpec, pattern: Bytes) {
        let is_exec = false;
        self.deny(spec, &Denied::Key(0, pattern), &self.shared.name_of(self.namespace), is_exec);
    }

    /// Records a denied command in the ACL log and in the audit log. `is_exec` means that `EXEC` has checked a queued
    /// command again.
    fn deny(&self, spec: &CommandSpec, denied: &Denied, namespace: &str, is_exec: bool) {
        // The log entry describes the connection, including its current command.
        self.client.facts.lock().last_command = if is_exec { "exec" } else { spec.name };
        self.log_refusal(denied.reason(), denied.object(spec), self.login.rights.user().clone(), is_exec);

        let event = self.with_connection(denied.event(spec, self.login.rights.user()));
        self.shared.audit.add(event.with("namespace", namespace));
    }

    /// Adds an entry to the ACL log.
    fn log_refusal(&self, reason: &'static str, object: Bytes, user: Bytes, is_exec: bool) {
        let context = if is_exec || self.queue.is_some() { "multi" } else { "toplevel" };
        let client = self.client.line(crate::base::time::now(), &self.shared.node.namespaces().list());
        let entries_max = self.settings.acl_log_entries_max;
        self.shared.acl.log.add(Event { reason, context, object, user, client }, entries_max);
    }

    /// An event of the audit log, with the user and the connection.
    pub(crate) fn event(&self, name: &'static str) -> audit::Event {
        self.with_connection(audit::Event::new(name).with("user", self.login.rights.user()))
    }

    /// Adds the client's address, id and protocol to an event of the audit log.
    fn with_connection(&self, event: audit::Event) -> audit::Event {
        let protocol = if self.client.endpoint == Endpoint::Http { "http" } else { "resp" };
        let event = event.with("client", self.client.address().to_string()).number("id", self.client.id);
        event.with("protocol", protocol)
    }

    /// Removes the keys that the user may not see from replies.
    pub(crate) fn filter(&self, requests: &[Request<'_>], replies: &mut [Reply]) {
        if self.login.is_unrestricted {
            return;
        }

        for (request, reply) in requests.iter().zip(replies) {
            if !matches!(request.spec.run, Run::Keyspace(_)) {
                continue;
            }

            let name = || self.shared.name_of(request.namespace);
            let namespace = Namespace { id: request.namespace, name: &name };
            self.login.rights.filter(request.spec, Some(namespace), reply);
        }
    }
}
