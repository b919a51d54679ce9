//! Predicates for commands that need special handling.

use super::commands::pubsub::is_subscribing;
use kvorum_model::{Run, SessionCommand};

/// Returns whether a command, such as `SAVE`, may have to wait for the disk or for other nodes, and is
/// therefore executed asynchronously by [`wait_for`](super::Session::wait_for).
pub(crate) fn is_waiting(command: SessionCommand) -> bool {
    use SessionCommand as C;
    matches!(
        command,
        C::Save
            | C::ClientTracking
            | C::DebugSleep
            | C::ConfigRewrite
            | C::NamespaceCreate
            | C::NamespaceSet
            | C::NamespaceDrop
            | C::ClusterCountKeysInSlot
            | C::ClusterGetKeysInSlot
            | C::Move
            | C::CopyToDatabase
            | C::ScanPermitted
            | C::FunctionLoad
            | C::FunctionDelete
            | C::FunctionFlush
            | C::FunctionRestore
            | C::AclSetUser
            | C::AclDelUser
            | C::AclLoad
            | C::AclSave
            | C::NodeDrain
            | C::NodeRemove
            | C::History
            | C::AsOf
            | C::Changes
            | C::Standby
            | C::Search
            | C::IndexCreate
            | C::IndexInfo
            | C::IndexList
            | C::IndexDrop
            | C::FlushWithIndexes
    )
}

/// Whether a command is `WAIT` or `WAITAOF`.
pub(crate) fn waits_for_replicas(command: SessionCommand) -> bool {
    matches!(command, SessionCommand::Wait | SessionCommand::WaitAof)
}

/// Whether a command needs a connection because it leads to more than one reply.
pub(crate) fn needs_connection(command: SessionCommand) -> bool {
    use SessionCommand as C;
    let is_about_replies = matches!(
        command,
        C::Monitor | C::ReplConf | C::Sync | C::ClientReply | C::ClientTracking | C::ClientCaching
    );
    is_about_replies || is_subscribing(command) || waits_for_replicas(command)
}

/// Whether a command only says how the next writes are to be executed. It is never refused temporarily, because those
/// writes may have been sent already, and would run outside their transaction or without their request id.
pub(super) fn frames_writes(run: Run) -> bool {
    use SessionCommand as C;
    matches!(run, Run::Session(C::Multi | C::Discard | C::ClientRequestId))
}

/// Whether a command sets the namespace or the durability of all later writes of its connection.
pub(super) fn routes_writes(run: Run) -> bool {
    matches!(run, Run::Session(SessionCommand::Select | SessionCommand::Consistency))
}

/// Whether a command changes its connection for the commands that follow.
pub(crate) fn changes_connection(command: SessionCommand) -> bool {
    use SessionCommand as C;
    let is_transaction = matches!(command, C::Multi | C::Exec | C::Discard | C::Watch | C::Unwatch);
    let is_login = matches!(command, C::Auth | C::Hello | C::Reset | C::Quit);
    let is_routing = matches!(command, C::Select | C::AsOf | C::Consistency | C::ReadOnly | C::ReadWrite);
    let is_client_option = matches!(
        command,
        C::ClientSetName
            | C::ClientSetInfo
            | C::ClientRequestId
            | C::ClientTrace
            | C::ClientNoEvict
            | C::ClientNoTouch
            | C::ClientImportSource
    );
    is_transaction || is_login || is_routing || is_client_option
}
