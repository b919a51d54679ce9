//! `KEYS`, `SCAN`, `DBSIZE` and `RANDOMKEY` within a batch that has locked their whole namespace.

use super::groups::{Groups, unexpected};
use super::query::{Query, QueryResult};
use super::view::GroupsView;
use crate::base::request::Request;
use crate::evaluate::keyspace::walk::{KEY_OVERHEAD_BYTES, too_many_keys};
use crate::evaluate::keyspace::{Answer, KeyspaceCommand, StoredKeys};
use bytes::Bytes;
use kvorum_catalog::ShardRange;
use kvorum_model::{Effects, Keyspace, Reply, Stop};
use std::collections::BTreeSet;

/// Executes a command over all keys, or defers the task unless the batch has locked the whole namespace. `layers` has
/// the writes that are not stored yet, oldest first. The leaders skip the keys that those have written (`hidden`), and
/// their answer is then combined with the writes.
pub(super) fn run_keyspace_command(
    groups: &Groups<'_>,
    kind: Keyspace,
    request: &Request<'_>,
    layers: &[&Effects<'_>],
) -> Result<Reply, Stop> {
    let command = KeyspaceCommand::parse(groups.local, kind, request, groups.now_ms)?;
    groups.use_all(request.namespace)?;

    let read = |hidden: BTreeSet<Vec<u8>>| {
        let hidden: Vec<Bytes> = hidden.into_iter().map(Bytes::from).collect();
        let mut answer = command.empty();
        read_stored(groups, request, &hidden, command.first_shard(), &mut answer)?;
        Ok(answer)
    };
    let view = GroupsView::new(groups, request.namespace);
    command.run_with_changes(&StoredKeys { local: groups.local, view: &view, read: &read }, layers)
}

/// Combines the results of the groups in `answer`, beginning with the group of the shard `first`. Each group's leader
/// runs the command without the keys in `hidden`. Fails if the keys exceed the reply size limit.
fn read_stored(
    groups: &Groups<'_>,
    request: &Request<'_>,
    hidden: &[Bytes],
    first: u16,
    answer: &mut Answer,
) -> Result<(), Stop> {
    let is_wanted =
        |shards: &ShardRange| shards.first.namespace == request.namespace.id() && shards.end() > first;
    let mut ranges: Vec<ShardRange> =
        groups.locked.iter().map(|group| group.shards).filter(is_wanted).collect();
    // `RANDOMKEY` takes its key from the first group that has one.
    if matches!(answer, Answer::Random(_)) {
        fastrand::Rng::with_seed(groups.local.cursors.lock().draw()).shuffle(&mut ranges);
    }

    let words: Vec<Bytes> = request.args.words().iter().map(|word| Bytes::copy_from_slice(word)).collect();
    let mut bytes = 0;
    let bytes_max = groups.local.limits.reply_bytes_max;
    for shards in ranges {
        let query = Query::Keyspace { words: words.clone(), hidden: hidden.to_vec(), now_ms: groups.now_ms };
        let QueryResult::Keyspace { number, mut keys, expired } = groups.query(shards.first, query)? else {
            return Err(unexpected());
        };

        // The batch relies on the expiry of the keys that the leader has skipped.
        groups.expired_ms.update(|last| last.max(expired.unwrap_or(0)));
        bytes += keys.iter().map(|key| (key.len() + KEY_OVERHEAD_BYTES) as u64).sum::<u64>();

        match answer {
            _ if bytes > bytes_max => return Err(too_many_keys(bytes_max).error_reply().into()),
            Answer::Count(count) => *count += number,
            Answer::Keys(found) => found.append(&mut keys),
            Answer::Random(key) => *key = keys.pop(),
            Answer::Page(cursor, found) => {
                *cursor = number;
                found.append(&mut keys);
            }
        }
        // One random key is enough, and a cursor other than 0 means that the page has ended within this group.
        if matches!(answer, Answer::Random(Some(_)) | Answer::Page(1.., _)) {
            break;
        }
    }
    Ok(())
}
