//! The checks before a command is executed: whether it exists, whether it is permitted, and which component
//! executes it.

use super::pubsub::{check_listening, is_subscribing};
use super::{Session, is_waiting};
use crate::acl::check_debug;
use crate::endpoint::Endpoint;
use kvorum_model::{
    Args, CommandSpec, ErrorReply, Flags, Keyspace, Run, SessionCommand, resolve, to_database,
};
use kvorum_node::Request;
use tokio::time::Instant;

/// How a command is to be executed.
pub(crate) enum Admitted<'a> {
    /// By the node.
    Request(Request<'a>),
    /// By [`Session::own`].
    Own(&'static CommandSpec, Args<'a>),
    /// Later, by `EXEC`.
    Queued,
    /// `EXEC`.
    Exec,
    /// `WATCH`.
    Watch(Args<'a>),
    /// Not executed. The client gets this error.
    Refused(ErrorReply),
    /// Not executed. The input is an HTTP request, which a malicious page may have made a browser send to
    /// this port.
    Hostile,
}

impl Session {
    /// Looks up a command, checks its arguments and permissions, and decides who executes it. The
    /// order of the checks is that of Redis.
    pub(crate) fn admit<'a>(&mut self, args: Args<'a>) -> Admitted<'a> {
        let spec = match resolve(args) {
            Ok(spec) => spec,
            Err(_) if is_http(args.name()) => {
                self.closing = true;
                return Admitted::Hostile;
            }
            Err(error) => return self.refuse(error),
        };
        if !self.surely_may(spec, args)
            && let Err(error) = self.permit(spec, args)
        {
            return self.refuse(error);
        }
        if let Err(error) = check_debug(&self.settings, spec) {
            return self.refuse(error);
        }
        if matches!(spec.run, Run::Keyspace(Keyspace::FlushDb | Keyspace::FlushAll)) {
            self.shared.audit.add(self.event("flushed").with("command", spec.name));
        }
        if self.only_listens()
            && let Err(error) = check_listening(spec)
        {
            return self.refuse(error);
        }
        if self.client.endpoint == Endpoint::RespCluster
            && let Err(error) = self.check_slot(spec, args)
        {
            return self.refuse(error);
        }
        if self.queue.is_some() {
            return self.admit_queued(spec, args);
        }
        let spec = to_database(spec, args).unwrap_or(spec);
        match spec.run {
            Run::Data(_) | Run::Keyspace(_) => {
                Admitted::Request(Request { namespace: self.namespace, spec, args })
            }
            Run::Session(SessionCommand::Exec) => Admitted::Exec,
            Run::Session(SessionCommand::Watch) => Admitted::Watch(args),
            _ => Admitted::Own(spec, args),
        }
    }

    /// Queues a command after `MULTI`, unless it takes effect at once.
    fn admit_queued<'a>(&mut self, spec: &'static CommandSpec, args: Args<'a>) -> Admitted<'a> {
        use SessionCommand::{Discard, Exec, Multi, Quit, Reset, Watch};
        let waits =
            matches!(spec.run, Run::Session(command) if is_waiting(command) || is_subscribing(command));
        if waits || spec.flags.has(Flags::NO_MULTI) {
            return self.refuse(ErrorReply::new("ERR Command not allowed inside a transaction"));
        }
        match spec.run {
            Run::Session(Exec) => return Admitted::Exec,
            Run::Session(Multi | Discard | Quit | Reset) => return Admitted::Own(spec, args),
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
            Err(error) => self.refuse(error),
        }
    }

    /// Refuses a command; an open transaction will fail because of it.
    fn refuse<'a>(&mut self, error: ErrorReply) -> Admitted<'a> {
        if let Some(queue) = &mut self.queue {
            queue.spoil();
        }
        Admitted::Refused(error)
    }

    /// Returns the time until which `CLIENT PAUSE` delays a command, if it does.
    pub(crate) fn is_held_until(&self, spec: &CommandSpec) -> Option<Instant> {
        let writes = match (&self.queue, spec.run) {
            (Some(queue), Run::Session(SessionCommand::Exec)) => queue.writes(),
            // Queued commands wait together with `EXEC`.
            (Some(_), _) => return None,
            (None, _) => spec.is_write() || spec.is_publish(),
        };
        self.shared.pause.holds(spec, writes)
    }

    /// Sends a command to monitoring connections.
    pub(crate) fn show(&self, spec: &CommandSpec, args: Args<'_>) {
        if !self.is_authenticated() || spec.flags.has(Flags::ADMIN) || spec.flags.has(Flags::SKIP_MONITOR) {
            return;
        }
        let named = || {
            let all = self.shared.node.namespaces().list();
            all.into_iter().find(|one| one.id == self.namespace).map(|one| one.name).unwrap_or_default()
        };
        let database = self.namespace.number().map_or_else(named, |number| number.to_string());
        self.shared.monitors.show(&self.client, &database, args);
    }
}

/// Whether a command is the beginning of an HTTP request. Attacks through a browser send one with
/// Redis commands in the body.
fn is_http(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b"POST") || name.eq_ignore_ascii_case(b"Host:")
}
