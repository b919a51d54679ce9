//! A command as passed to the node.

use kvorum_catalog::namespace::NamespaceId;
use kvorum_model::{Args, CommandSpec, Keyspace, Run};

/// One command to be executed.
#[derive(Clone, Copy)]
pub struct Request<'a> {
    /// The namespace in which the command is executed.
    pub namespace: NamespaceId,
    /// The command's entry in the table of all supported commands.
    pub spec: &'static CommandSpec,
    /// The command's name and arguments.
    pub args: Args<'a>,
}

/// Returns whether any request is a `SCAN`. Its cursor is continued by later calls, so it cannot be part of
/// an atomic unit.
pub(crate) fn has_scan(requests: &[Request<'_>]) -> bool {
    requests.iter().any(|request| matches!(request.spec.run, Run::Keyspace(Keyspace::Scan)))
}
