//! `KEYS`, `SCAN`, `DBSIZE` and `RANDOMKEY` within a batch that has locked their whole namespace.

use super::groups::{Groups, unexpected};
use super::query::{Query, QueryResult};
use crate::base::request::Request;
use crate::evaluate::keyspace::walk::{KEY_OVERHEAD_BYTES, too_many_keys};
use crate::evaluate::keyspace::{Answer, KeyspaceCommand};
use bytes::Bytes;
use kvorum_catalog::ShardRange;
use kvorum_model::{Effect, Effects, Keyspace, Reply, Stop};
use std::collections::BTreeMap;

/// Executes a command over all keys. `layers` has the writes that are not stored yet, oldest first.
pub(super) fn read_all(
    groups: &Groups<'_>,
    kind: Keyspace,
    request: &Request<'_>,
    layers: &[&Effects<'_>],
) -> Result<Reply, Stop> {
    let command = KeyspaceCommand::parse(groups.local, kind, request, groups.now_ms)?;
    groups.use_all(request.namespace)?;
    let last_clear = layers.iter().rposition(|layer| layer.clears_all());
    let effects = layers.iter().skip(last_clear.unwrap_or(0)).flat_map(|layer| layer.as_slice());
    let changed: BTreeMap<&[u8], &Effect<'_>> = effects.map(|effect| (effect.key(), effect)).collect();
    let mut answer = command.empty();
    if last_clear.is_none() {
        let hidden =
            changed.values().filter(|effect| !command.is_page() || matches!(effect, Effect::Delete { .. }));
        let hidden: Vec<Bytes> = hidden.map(|effect| Bytes::copy_from_slice(effect.key())).collect();
        read_stored(groups, request, &hidden, command.first_shard(), &mut answer)?;
    }
    for effect in changed.values() {
        if let Effect::Put { key, tag, expires_at, .. } = effect
            && !groups.is_expired_in(request.namespace, *expires_at)
        {
            command.add(&mut answer, key.as_slice(), *tag);
        }
    }
    Ok(answer.into_reply())
}

/// Combines the results of the groups in `answer`, beginning with the group of the shard `first`.
fn read_stored(
    groups: &Groups<'_>,
    request: &Request<'_>,
    hidden: &[Bytes],
    first: u16,
    answer: &mut Answer,
) -> Result<(), Stop> {
    let is_wanted =
        |shards: &ShardRange| shards.first.namespace == request.namespace.id() && shards.end() > first;
    let mut all: Vec<ShardRange> = groups.locked.iter().map(|group| group.shards).filter(is_wanted).collect();
    if matches!(answer, Answer::Random(_)) {
        fastrand::Rng::with_seed(groups.local.cursors.lock().draw()).shuffle(&mut all);
    }
    let words: Vec<Bytes> = request.args.words().iter().map(|word| Bytes::copy_from_slice(word)).collect();
    let (mut bytes, bytes_max) = (0, groups.local.limits.reply_bytes_max);
    for shards in all {
        let query = Query::Keyspace { words: words.clone(), hidden: hidden.to_vec(), now_ms: groups.now_ms };
        let QueryResult::Keyspace { number, mut keys, expired } = groups.query(shards.first, query)? else {
            return Err(unexpected());
        };
        groups.expired_ms.update(|last| last.max(expired.unwrap_or(0)));
        bytes += keys.iter().map(|key| (key.len() + KEY_OVERHEAD_BYTES) as u64).sum::<u64>();
        match answer {
            _ if bytes > bytes_max => return Err(too_many_keys(bytes_max).error_reply().into()),
            Answer::Count(count) => *count += number,
            Answer::Keys(all) => all.append(&mut keys),
            Answer::Random(key) => *key = keys.pop(),
            Answer::Page(cursor, all) => {
                *cursor = number;
                all.append(&mut keys);
            }
        }
        if matches!(answer, Answer::Random(Some(_)) | Answer::Page(1.., _)) {
            break;
        }
    }
    Ok(())
}
