//! Executes each kind of request that a gateway node sends to the leader of a group.

use super::batcher::execute_list;
use super::leader_executor::LeaderExecutor;
use super::pages::next_page;
use crate::route::wire::forward_batch::resolved;
use crate::route::wire::forward_codec::{ForwardReply, Work};
use crate::route::wire::{repeated_words, transaction_mode};
use bytes::Bytes;
use kvorum_catalog::{ShardRange, offload};
use kvorum_execute::shard_scan::ShardScan;
use kvorum_execute::watched::decode_watches;
use kvorum_model::ErrorReply;
use kvorum_sync::OpId;

/// Executes a forwarded request on this node's replica, by passing it to the method for its kind. `id` is the
/// idempotency key of its first write or its transaction.
pub(crate) async fn execute(
    leader: &LeaderExecutor<'_>,
    work: &Work<Bytes>,
    id: Option<&[u8]>,
) -> ForwardReply {
    let refuse = ForwardReply::Refused;
    let shard_range = |count: u16| ShardRange { first: leader.shard, count };

    match work {
        Work::Commands(commands) => {
            let words: Vec<Vec<&[u8]>> =
                commands.iter().map(|words| words.iter().map(Bytes::as_ref).collect()).collect();
            execute_words(leader, &words, id).await
        }
        Work::Transaction { watched, commands } => {
            let (mode, commands) = transaction_mode::decode(commands);
            if commands.len() >= offload::COMMANDS_MIN {
                // Continue on a thread for heavy work, so that this one can serve its other connections.
                offload::begin().await;
            }

            let Some(words) = repeated_words::decode(commands) else {
                return refuse(ErrorReply::new("ERR a forwarded transaction is malformed"));
            };
            let list = match resolved(&words) {
                Ok(list) => list,
                Err(error) => return refuse(error),
            };

            leader.transaction(&list, &decode_watches(watched), id, mode).await
        }
        Work::Versions(keys) => leader.watch(&keys.iter().map(Bytes::as_ref).collect::<Vec<_>>()).await,
        Work::Commit(request) => Box::pin(leader.take_part(request)).await,
        Work::History(request) => Box::pin(leader.history(request)).await,
        Work::CloseCall(call) => Box::pin(leader.close_call(*call)).await,
        Work::ClearShards(count) => leader.clear(shard_range(*count)).await,
        Work::CountShards(count) => leader.scan_shards(shard_range(*count), ShardScan::Count).await,
        Work::KeysOfShards(count, pattern) => {
            leader.scan_shards(shard_range(*count), ShardScan::Keys(pattern.clone())).await
        }
        Work::RecordsOfShards(count, id) => {
            leader.scan_shards(shard_range(*count), ShardScan::Records(id.clone())).await
        }
        Work::Page { shards, after, looked_at_max, pattern, type_name } => {
            let page = ShardScan::Page {
                after: after.clone(),
                looked_at_max: *looked_at_max,
                pattern: pattern.clone(),
                type_name: type_name.clone(),
            };
            leader.scan_shards(shard_range(*shards), page).await
        }
        Work::Folders(query) => leader.scan(ShardScan::Folders(query.clone())).await,
        Work::Search(count, request) => Box::pin(leader.search(shard_range(*count), request)).await,
        Work::LongRead(words) => leader.begin_long(words).await,
        Work::NextPage(id) => next_page(leader.node, *id).await,
        Work::RandomKey => {
            let seed = leader.node.inner.cursors.lock().draw();
            leader.scan(ShardScan::RandomKey { seed }).await
        }
        Work::Held { op, wanted } => leader.held(OpId::from_version(*op), *wanted).await,
        Work::ResolveCursor(number) => leader.resolve_cursor(*number).await,
    }
}

/// Executes commands individually. `id` is the idempotency key of the first write.
pub(super) async fn execute_words(
    leader: &LeaderExecutor<'_>,
    words: &[Vec<&[u8]>],
    id: Option<&[u8]>,
) -> ForwardReply {
    match resolved(words) {
        Ok(list) => execute_list(leader, &list, id).await,
        Err(error) => ForwardReply::Refused(error),
    }
}
