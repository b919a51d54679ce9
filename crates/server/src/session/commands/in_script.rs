//! The commands of the server that scripts may call.

use super::pubsub::introspect;
use crate::base::endpoint::Endpoint;
use crate::session::Session;
use crate::shared::Shared;
use crate::status::info;
use kvorum_model::{Args, Reply, SessionCommand};
use kvorum_node::{Held, NamespaceId};

/// Executes a command for a script that runs on this node. Returns `None` if scripts may not call it.
pub(crate) fn execute_for_script(
    shared: &Shared,
    namespace: NamespaceId,
    command: SessionCommand,
    args: Args<'_>,
) -> Option<Reply> {
    use SessionCommand as C;
    Some(match command {
        C::Info => Reply::Verbatim(info::text_blocking(shared, namespace, args)),
        C::LastSave => super::save::last_save(&shared.node),
        C::SlowlogLen => shared.slow_log.len(|_| true),
        C::PubSubChannels
        | C::PubSubShardChannels
        | C::PubSubNumSub
        | C::PubSubShardNumSub
        | C::PubSubNumPat => introspect(shared.node.pubsub(), Endpoint::Resp, command, args),
        // A script's writes are stored only when it ends, so no replica has them yet.
        C::Wait | C::WaitAof => {
            Session::replicas_now(shared, command, args, Held::default()).unwrap_or_else(Reply::Error)
        }
        _ => return None,
    })
}
