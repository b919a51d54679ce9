//! A command as passed to the node.

use kvorum_catalog::namespace::NamespaceId;
use kvorum_model::{Args, CommandSpec};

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
