//! A command as passed to the node.

use kvorum_catalog::NamespaceId;
use kvorum_model::{Args, CommandSpec, ErrorReply, Run};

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

/// What a transaction does apart from executing its commands.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum TransactionMode {
    /// As in Redis, a command that fails does not affect the others.
    #[default]
    Multi,
    /// The first write that fails aborts the transaction with its error. A read may fail by itself.
    AllOrNothing,
    /// The idempotency record is stored although nothing is written, so that no other request can run under the
    /// same key. `Node::cancel` uses this.
    Cancel,
    /// The commands copy a value to another namespace, and have the form that `execute/transfer.rs` describes.
    Transfer,
}

/// A transaction that begins with `ECHO` of this prefix and a description implements one command of a client, such as
/// `MOVE`. It is [all or nothing](TransactionMode::AllOrNothing), and only the description identifies it to its
/// retries.
pub const COMPOSITE_PREFIX: &[u8] = b"kvorum:composite:";

/// Returns whether a transaction begins with [`COMPOSITE_PREFIX`].
pub(crate) fn is_composite(requests: &[Request<'_>]) -> bool {
    requests.first().is_some_and(|first| {
        matches!(first.spec.run, Run::Answer(_)) && first.args.at(1).starts_with(COMPOSITE_PREFIX)
    })
}

impl<'r> Request<'r> {
    /// Looks up the command that `words` call.
    pub fn resolve(namespace: NamespaceId, words: &'r [&'r [u8]]) -> Result<Request<'r>, ErrorReply> {
        let args = Args::new(words);
        Ok(Request { namespace, spec: kvorum_model::resolve(args)?, args })
    }

    /// Returns the command without its namespace.
    #[inline]
    pub fn command(&self) -> (&'static CommandSpec, Args<'r>) {
        (self.spec, self.args)
    }
}
