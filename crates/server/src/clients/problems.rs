//! Tells the node's list of problems which clients' requests make no progress, or are aborted by a limit.

use super::Client;
use crate::shared::Shared;
use kvorum_model::{Cause, ErrorReply, Reply};
use kvorum_node::{Node, Request, ScriptLimit};
use std::sync::Arc;

/// The number of bytes of a client's name that a problem shows.
const NAME_BYTES_MAX: usize = 48;

/// Registers a callback with which the node's watchdog samples all clients, to list stalled requests as a problem. A
/// request is not stalled while the server waits for its client.
pub(crate) fn watch(shared: &Arc<Shared>) {
    let server = Arc::downgrade(shared);
    shared.node.watch_clients(move |sample| {
        let Some(shared) = server.upgrade() else { return };
        for client in shared.clients.with_requests() {
            let describe = || client.describe_request(client.progress.command());
            sample.check(&client.progress.activity, || client.account.is_awaited(), describe);
        }
    });
}

impl Client {
    /// Counts the scripts among `requests` that a limit has aborted.
    pub(crate) fn note_aborts(&self, node: &Node, requests: &[Request<'_>], replies: &[Reply]) {
        for (request, reply) in requests.iter().zip(replies) {
            if let Some(error) = reply.error() {
                self.note_abort(node, std::slice::from_ref(request), error);
            }
        }
    }

    /// Counts the error of a command or a whole transaction, if a limit has aborted a script in it.
    #[cold]
    pub(crate) fn note_abort(&self, node: &Node, requests: &[Request<'_>], error: &ErrorReply) {
        let limit = match error.cause() {
            Cause::ScriptAborted => ScriptLimit::Time,
            Cause::TooLarge => ScriptLimit::Memory,
            _ => return,
        };

        if let Some(script) = requests.iter().find(|request| request.spec.runs_scripts()) {
            node.note_script_abort(limit, self.describe_request(Some(script.spec.name)));
        }
    }

    /// Describes a request for logs and terminals. The client has chosen its name, so it is shortened and escaped.
    fn describe_request(&self, command: Option<&str>) -> String {
        let facts = self.facts.lock();
        let command = command.unwrap_or(facts.last_command);
        let name = facts.name.get(..NAME_BYTES_MAX).unwrap_or(&facts.name).escape_ascii();
        format!("{command} of the client id={} addr={} name=\"{name}\"", self.id, self.address())
    }
}
