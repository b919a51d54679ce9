//! The checks before a command is executed: whether it exists, whether it is permitted, and which component
//! executes it.

use super::Session;
use super::commands::pubsub::{check_subscriber_command, is_subscribing};
use super::kinds::is_waiting;
use crate::acl::check_debug;
use crate::base::endpoint::Endpoint;
use crate::clients::pause::SWITCH_CHECK_EVERY;
use crate::execute::imports::check_beside_import;
use kvorum_model::{
    Args, CommandSpec, ErrorReply, Flags, Keyspace, Run, SessionCommand, cross_database_spec, lookup, resolve,
};
use kvorum_node::Request;
use std::sync::OnceLock;
use tokio::time::Instant;

/// How a command is to be executed.
pub(crate) enum Admitted<'a> {
    /// The command works on data, and is passed to the node for execution.
    Request(Request<'a>),
    /// The session executes the command itself, in [`Session::own`].
    Own(&'static CommandSpec, Args<'a>),
    /// The command was queued in a transaction, and `EXEC` executes it later.
    Queued,
    /// The command is `EXEC`, and the caller must run the queued transaction.
    Exec,
    /// The command is `WATCH`, with these arguments.
    Watch(Args<'a>),
    /// Not executed. The client gets this error.
    Refused(ErrorReply),
    /// Not executed. The input is an HTTP request, which a malicious page may have made a browser send to
    /// this port.
    Hostile,
}

impl Session {
    /// Looks up a command, checks its arguments and permissions, and decides who executes it. The
    /// order of the checks is that of Redis. A refusal makes an open transaction fail at `EXEC`. Within a transaction,
    /// the command is usually queued here. A flush is written to the audit log as soon as it is admitted.
    pub(crate) fn admit<'a>(&mut self, args: Args<'a>) -> Admitted<'a> {
        let spec = match resolve(args) {
            Ok(spec) => spec,
            // A malicious page may make a browser send HTTP to this port, with commands in the body.
            Err(_) if is_http(args.name()) => {
                self.closing = true;
                return Admitted::Hostile;
            }
            Err(error) if is_exec(args.name()) => {
                let error = self.abort_transaction(&error);
                return self.reject(args, error);
            }
            Err(error) => return self.reject(args, error),
        };

        if !self.is_allowed_by_fast_path(spec, args)
            && let Err(error) = self.permit(spec, args)
        {
            return self.reject(args, error);
        }
        if self.login.rights.limits.is_set()
            && let Err(error) = self.check_limits(spec)
        {
            return self.reject(args, error);
        }
        if let Err(error) = check_debug(&self.settings, spec) {
            return self.reject(args, error);
        }
        if let Err(error) = self.check_import(spec, args) {
            return self.reject(args, error);
        }

        if self.node.as_of.is_some()
            && let Err(error) = Session::check_in_past(spec)
        {
            return self.reject(args, error);
        }
        if self.is_resp2_subscriber()
            && let Err(error) = check_subscriber_command(spec)
        {
            return self.reject(args, error);
        }
        if self.client.endpoint == Endpoint::RespCluster
            && let Err(error) = self.check_slot(spec, args)
        {
            return self.reject(args, error);
        }
        // An earlier command of the pipeline on which this one relies, such as `SELECT`, may have failed.
        if let Err(error) = self.check_context(spec) {
            return self.reject(args, error);
        }

        if matches!(spec.run, Run::Keyspace(Keyspace::FlushDb | Keyspace::FlushAll)) {
            self.shared.audit.add(self.event("flushed").with("command", spec.name));
        }
        if self.queue.is_some() {
            return self.admit_queued(spec, args);
        }

        // The session itself executes a `COPY` to another database, a `SCAN` that must hide keys, and a flush that must
        // drop indexes or release expiry.
        let spec = cross_database_spec(spec, args).unwrap_or(spec);
        match spec.run {
            Run::Keyspace(Keyspace::Scan) if self.scans_hidden_keys(spec, args) => {
                Admitted::Own(as_permitted_scan(spec), args)
            }
            Run::Keyspace(Keyspace::FlushDb | Keyspace::FlushAll)
                if !self.flushed_with_settings(spec).is_empty() =>
            {
                Admitted::Own(as_flush_with_indexes(spec), args)
            }
            Run::Data(_) | Run::Keyspace(_) => {
                Admitted::Request(Request { namespace: self.namespace, spec, args })
            }
            Run::Session(SessionCommand::Exec) => Admitted::Exec,
            Run::Session(SessionCommand::Watch) => Admitted::Watch(args),
            _ => Admitted::Own(spec, args),
        }
    }

    /// Refuses a write to a namespace that another connection imports.
    #[inline]
    pub(super) fn check_import(&self, spec: &CommandSpec, args: Args<'_>) -> Result<(), ErrorReply> {
        if !self.shared.node.has_imports() || self.is_import_source {
            return Ok(());
        }
        check_beside_import(&self.shared.node, self.namespace_of_next_command(), spec, args)
    }

    /// Queues a command after `MULTI`, unless it takes effect at once.
    fn admit_queued<'a>(&mut self, spec: &'static CommandSpec, args: Args<'a>) -> Admitted<'a> {
        use SessionCommand::{Discard, Exec, Multi, Quit, Reset, Watch};

        let waits =
            matches!(spec.run, Run::Session(command) if is_waiting(command) || is_subscribing(command));
        if waits || spec.flags.has(Flags::NO_MULTI) {
            return self.refuse_and_fail_transaction(ErrorReply::new(
                "ERR Command not allowed inside a transaction",
            ));
        }

        match spec.run {
            Run::Session(Exec) => return Admitted::Exec,
            Run::Session(Multi | Discard | Quit | Reset) => return Admitted::Own(spec, args),
            // As in Redis, this error leaves the transaction intact.
            Run::Session(Watch) => {
                return Admitted::Refused(ErrorReply::new("ERR WATCH inside MULTI is not allowed"));
            }
            _ => {}
        }

        // Commands after a queued `SELECT` are checked against the namespace that it selects.
        let selected = match spec.run {
            Run::Session(SessionCommand::Select) => self.find_namespace(args.at(1)).ok(),
            _ => None,
        };
        let limit = self.settings.query_buffer_bytes_max;
        let Some(queue) = &mut self.queue else { return Admitted::Own(spec, args) };
        queue.namespace = selected.or(queue.namespace);

        match queue.push(spec, args, limit) {
            Ok(()) => {
                self.client.facts.lock().queued = Some(queue.len());
                Admitted::Queued
            }
            Err(error) => self.refuse_and_fail_transaction(error),
        }
    }

    /// Refuses a command; an open transaction will fail because of it.
    fn refuse_and_fail_transaction<'a>(&mut self, error: ErrorReply) -> Admitted<'a> {
        if let Some(queue) = &mut self.queue {
            queue.mark_aborted();
        }
        Admitted::Refused(error)
    }

    /// Refuses a command, and counts it among the `rejected_calls` of `INFO commandstats`.
    #[cold]
    fn reject<'a>(&mut self, args: Args<'_>, error: ErrorReply) -> Admitted<'a> {
        self.shared.command_stats.rejected(args);
        self.refuse_and_fail_transaction(error)
    }

    /// Returns whether a command can write to a namespace other than the selected one. For `EXEC` the queued commands
    /// decide; a `SELECT` among them counts, because the commands after it use another namespace.
    fn uses_other_namespaces(&self, spec: &CommandSpec, args: Args<'_>) -> bool {
        let names_others = |spec: &CommandSpec, args: Args<'_>| {
            use SessionCommand::{Move, Select};
            matches!(spec.run, Run::Session(Move | Select) | Run::Keyspace(Keyspace::FlushAll))
                || cross_database_spec(spec, args).is_some()
        };
        match (&self.queue, spec.run) {
            (Some(queue), Run::Session(SessionCommand::Exec)) => queue.any(names_others),
            _ => names_others(spec, args),
        }
    }

    /// Returns the time until which a command is delayed, or `None` if it may run now. `CLIENT PAUSE` delays it until
    /// the pause ends. A write to a namespace that is being switched with a standby is delayed briefly, and must then
    /// be checked again.
    pub(crate) fn paused_until(&self, spec: &CommandSpec, args: Args<'_>) -> Option<Instant> {
        let is_switching = if self.uses_other_namespaces(spec, args) {
            self.shared.node.delays_any_writes()
        } else {
            self.shared.node.delays_writes(self.namespace_of_next_command())
        };
        if !self.shared.pause.is_on() && !is_switching {
            return None;
        }

        let may_write =
            |spec: &CommandSpec, args: Args<'_>| spec.is_publish() || self.shared.node.may_write(spec, args);
        let writes = match (&self.queue, spec.run) {
            (Some(queue), Run::Session(SessionCommand::Exec)) => queue.any(may_write),
            // Commands inside `MULTI` are only queued, so the pause applies to their `EXEC` instead.
            (Some(_), _) => return None,
            (None, _) => may_write(spec, args),
        };

        if let Some(until) = self.shared.pause.holds(spec, writes) {
            return Some(until);
        }
        (is_switching && writes).then(|| crate::base::time::now() + SWITCH_CHECK_EVERY)
    }

    /// Sends a command to the connections that have run `MONITOR`. Administrative commands and those of
    /// unauthenticated clients are left out.
    pub(crate) fn show(&self, spec: &CommandSpec, args: Args<'_>) {
        // Redis gives scripts the flag `skip_monitor` only in order to show them earlier, before their commands.
        let is_skipped = spec.flags.has(Flags::SKIP_MONITOR) && !spec.runs_scripts();
        if !self.is_authenticated() || spec.flags.has(Flags::ADMIN) || is_skipped {
            return;
        }

        let namespace = self.namespace_of_next_command();
        let database =
            namespace.number().map_or_else(|| self.shared.name_of(namespace), |number| number.to_string());
        self.shared.monitors.show(&self.shared.acl.table(), &self.client, &database, args);
    }
}

/// Returns the specification of `SCAN` under which the session executes it.
fn as_permitted_scan(scan: &CommandSpec) -> &'static CommandSpec {
    static SPEC: OnceLock<CommandSpec> = OnceLock::new();
    SPEC.get_or_init(|| {
        let mut spec = *scan;
        spec.run = Run::Session(SessionCommand::ScanPermitted);
        spec
    })
}

/// Returns the specification of `FLUSHDB` or `FLUSHALL` under which the session executes it.
fn as_flush_with_indexes(flush: &CommandSpec) -> &'static CommandSpec {
    static FLUSH_ALL: OnceLock<CommandSpec> = OnceLock::new();
    static FLUSH_DB: OnceLock<CommandSpec> = OnceLock::new();

    let is_all = matches!(flush.run, Run::Keyspace(Keyspace::FlushAll));
    let cell = if is_all { &FLUSH_ALL } else { &FLUSH_DB };
    cell.get_or_init(|| {
        let mut spec = *flush;
        spec.run = Run::Session(SessionCommand::FlushWithIndexes);
        spec
    })
}

/// Whether `name` is that of `EXEC`.
fn is_exec(name: &[u8]) -> bool {
    lookup(name).is_some_and(|spec| matches!(spec.run, Run::Session(SessionCommand::Exec)))
}

/// Whether a command is the beginning of an HTTP request. Attacks through a browser send one with
/// Redis commands in the body.
pub(crate) fn is_http(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b"POST") || name.eq_ignore_ascii_case(b"Host:")
}
