//! The fast path for `KEYS`, `SCAN`, `DBSIZE` and `RANDOMKEY` when they need only a little data, all in memory. Handing
//! a command to a blocking thread costs more than reading a few hundred keys.
//!
//! It runs between two rounds, so the writes of all earlier commands are in the trees, and no latch is held.

use super::direct_reads::fast_path_durability;
use crate::evaluate::keyspace::KeyspaceCommand;
use crate::local_store::LocalStore;
use crate::namespaces::standalone::StandaloneGuard;
use crate::session::{Request, Session};
use kvorum_engine::{Durability, Sequence};
use kvorum_model::{Keyspace, Reply, Run};

/// The number of commands that one execution answers here. The next one takes the general path, which lets the thread
/// serve its other connections.
pub(super) const COMMANDS_MAX: usize = 32;

/// Returns the kind of a request that reads the keys of its namespace.
pub(super) fn read_of(request: &Request<'_>) -> Option<Keyspace> {
    match request.spec.run {
        Run::Keyspace(kind) if !request.spec.is_write() => Some(kind),
        _ => None,
    }
}

/// Returns the reply to a request, the log sequence that it depends on, and the durability that this sequence must
/// reach. Returns `None` if the request needs the general path, which also reports all errors.
pub(super) fn answer(
    local: &LocalStore,
    session: &Session,
    request: &Request<'_>,
    guard: &StandaloneGuard<'_>,
) -> Option<(Reply, Sequence, Durability)> {
    let kind = read_of(request)?;
    let namespace = local.namespaces.get(request.namespace.id()).filter(|namespace| !namespace.is_dropped());
    let durability = fast_path_durability(local, session, namespace, guard)?;

    let command = KeyspaceCommand::parse(local, kind, request, local.time.now()).ok()?;
    let result = command.run_quickly(local)?;
    kvorum_catalog::reach!("path/keyspace");
    Some((result.answer.into_reply(), result.depends_on, durability))
}
