//! Commands with very many keys, or with longer values than one batch takes, on a standalone node:
//! executed in chunks, so that other commands on their shards need not wait for the end.

use super::chunk_progress::{ChunkProgress, Merged};
use super::{combine, execute_round};
use crate::base::limits::ATOMIC_KEYS_MAX;
use crate::base::paths::ExecutionPath;
use crate::evaluate::disk::fetched::Fetched;
use crate::evaluate::disk::prefetch::{Prefetch, Work};
use crate::local_store::LocalStore;
use crate::namespaces::standalone::StandaloneGuard;
use crate::session::{Progress, Request, Session};
use kvorum_engine::{Durability, Sequence};
use kvorum_model::{Args, ErrorReply, Invariant, Reply};
use std::sync::Arc;

/// The maximum number of keys per chunk, which takes a few milliseconds.
const CHUNK_KEYS: usize = 2_048;

/// The maximum size of a chunk, unless a single key is larger. Also capped at half the batch limit.
const CHUNK_BYTES: u64 = 4 << 20;

/// Returns whether a request is executed in chunks. A request with an idempotency key is not, because its
/// record must be stored with all of its writes. Only a command that can be split by key is, and only if it has very
/// many keys, or several and is too large for one batch.
pub(crate) fn is_chunked(local: &Arc<LocalStore>, session: &Session, request: &Request<'_>) -> bool {
    let words = request.args.len();
    let bytes = request.args.words().iter().map(|word| word.len() as u64).sum::<u64>();
    let is_long = bytes > local.limits.batch_bytes_max;
    if words <= ATOMIC_KEYS_MAX && !is_long {
        return false;
    }

    let words_per_key = usize::try_from(request.spec.key_step).unwrap_or(1).max(1);
    let has_complete_arguments = (words - 1).is_multiple_of(words_per_key);
    let keys = (words - 1) / words_per_key;
    let needs_chunks = keys > ATOMIC_KEYS_MAX || (is_long && keys > 1);
    has_complete_arguments
        && needs_chunks
        && session.request_id.is_none()
        && Merged::of(request.spec).is_some()
}

/// Returns the exclusive end index of the chunk that starts at word `from`. Each key takes `step` words. A chunk has at
/// most `CHUNK_KEYS` keys and `bytes_max`, but at least one key.
fn chunk_end(words: &[&[u8]], from: usize, step: usize, bytes_max: u64) -> usize {
    let mut end = from;
    let mut bytes = 0;
    for key in words.get(from..).expect_or_default().chunks(step).take(CHUNK_KEYS) {
        bytes += key.iter().map(|word| word.len() as u64).sum::<u64>();
        if bytes > bytes_max && end > from {
            break;
        }
        end += key.len();
    }
    end
}

/// Executes the next chunk of a request. After the last chunk the request counts as executed and its reply is
/// appended. Until then the caller is blocked only to yield to other connections. Returns the log sequence and the
/// durability that the reply must wait for, or sequence 0 while there is no reply.
pub(crate) fn execute_chunk(
    local: &Arc<LocalStore>,
    session: &mut Session,
    request: &Request<'_>,
    replies: &mut Vec<Reply>,
    guard: &StandaloneGuard<'_>,
    progress: &mut Progress,
    capacity: &mut u64,
) -> (Sequence, Durability) {
    let begin = || ChunkProgress {
        words: 1,
        merged: Merged::of(request.spec).unwrap_or(Merged::Ok),
        messages: Vec::new(),
        bytes: 0,
        depends_on: (0, Durability::Buffered),
    };
    let mut chunk_progress = session.chunk_progress.take().unwrap_or_else(begin);

    let step = usize::try_from(request.spec.key_step).unwrap_or(1).max(1);
    let all_words = request.args.words();
    let chunk_bytes_max = CHUNK_BYTES.min(local.limits.batch_bytes_max / 2);
    let end = chunk_end(all_words, chunk_progress.words, step, chunk_bytes_max);
    let mut words = vec![request.args.name()];
    words.extend_from_slice(&all_words[chunk_progress.words..end]);
    let chunk = Request { args: Args::new(&words), ..*request };

    let mut round_replies = Vec::with_capacity(1);
    let mut round_progress = Progress::default();
    let dependency =
        execute_round(local, session, &[chunk], &mut round_replies, guard, &mut round_progress, capacity);
    chunk_progress.depends_on = combine(chunk_progress.depends_on, dependency);
    progress.elsewhere = round_progress.elsewhere;
    progress.blocked = round_progress.blocked;
    let Some(mut reply) = round_replies.pop() else {
        // The chunk has not run, for example because it needs a disk read, so the next call tries it again.
        session.chunk_progress = Some(chunk_progress);
        return (0, Durability::Buffered);
    };

    let is_first = chunk_progress.words == 1;
    reply.take_messages(&mut chunk_progress.messages);
    chunk_progress.bytes += reply.value_bytes();
    let bytes_max = local.limits.reply_bytes_max;
    let added = if chunk_progress.bytes > bytes_max {
        Err(ErrorReply::long_reply(bytes_max))
    } else {
        chunk_progress.merged.add(reply)
    };

    kvorum_catalog::reach!("path/chunked");
    let reply = match added {
        Ok(()) if end < all_words.len() => {
            chunk_progress.words = end;
            session.chunk_progress = Some(chunk_progress);
            progress.blocked = Some(Prefetch::new(local, Work::Yield, Fetched::default()));
            return (0, Durability::Buffered);
        }
        // `mutation` changes the reply only in a test that plants a bug on purpose.
        Ok(()) => local.mutation.apply(ExecutionPath::Chunked, chunk_progress.merged.into_reply()),
        // A write that was executed in part must not be taken for one that was not executed.
        Err(error) if !is_first && request.spec.is_write() => Reply::Error(ErrorReply::new(format!(
            "UNKNOWN executed for only some of the keys; the others failed with: {error}"
        ))),
        Err(error) => Reply::Error(error),
    };

    replies.push(reply.publishing(chunk_progress.messages));
    progress.executed += 1;
    chunk_progress.depends_on
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::namespaces::shard::{Latches, ShardSet};
    use crate::test_store::TestStore;
    use kvorum_catalog::namespace::NamespaceId;

    /// Runs a command to completion and returns its reply and the number of times it yielded.
    fn run(node: &TestStore, words: &[&[u8]]) -> (Reply, usize) {
        let (mut session, mut all, mut turns) = (Session::new(), ShardSet::default(), 0);
        all.insert_namespace(NamespaceId::ZERO);
        loop {
            match node.begin(&mut session, words) {
                Ok(reply) => return (reply, turns),
                Err(prefetch) => session.resume(prefetch.run()),
            }
            turns += 1;
            // This would deadlock if a latch were still held.
            drop(Latches::take(&node.local.namespaces, &all));
        }
    }

    // Regression test: a command with very many keys held all shard latches until it finished.
    #[test]
    fn a_long_command_yields_between_its_chunks() {
        let node = TestStore::with_memory(1 << 30);
        let keys: Vec<String> = (0..=ATOMIC_KEYS_MAX).map(|key| key.to_string()).collect();
        let of = |name: &'static str, step: usize, keys: &[String]| -> Vec<Vec<u8>> {
            let mut words = vec![name.as_bytes().to_vec()];
            words.extend(keys.iter().flat_map(|key| std::iter::repeat_n(key.as_bytes().to_vec(), step)));
            words
        };
        let call = |words: &[Vec<u8>]| run(&node, &words.iter().map(Vec::as_slice).collect::<Vec<_>>());
        assert_eq!(run(&node, &[b"SET", b"0", b"x"]).0, Reply::Ok);
        let pieces = keys.len().div_ceil(CHUNK_KEYS);
        assert_eq!(call(&of("MSET", 2, &keys)), (Reply::Ok, pieces - 1));
        let values = keys.iter().map(|key| Reply::Bulk(key.clone().into())).collect();
        assert_eq!(call(&of("MGET", 1, &keys)), (Reply::Array(values), pieces - 1));
        let mut odd = of("MSET", 2, &keys);
        odd.push(b"odd".to_vec());
        assert!(call(&odd).0.is_error());
        let shorter = &keys[1..];
        assert_eq!(call(&of("EXISTS", 1, shorter)), (Reply::Integer(shorter.len() as i64), 0), "as one");
        assert_eq!(call(&of("DEL", 1, &keys)).0, Reply::Integer(keys.len() as i64));
        assert_eq!(call(&of("MSETNX", 2, &keys)), (Reply::Integer(1), 1), "in one run on the slow path");
    }

    // Regression test: a command was limited to an eighth of memory, however small its values were.
    #[test]
    fn a_command_may_write_more_than_fits_in_one_batch() {
        let node = TestStore::with_memory(32 << 20);
        let (keys, value) = ((0..700).map(|key| key.to_string()).collect::<Vec<_>>(), vec![b'v'; 10_000]);
        let pairs = || keys.iter().flat_map(|key| [key.as_bytes(), value.as_slice()]);
        let words = |name: &'static [u8]| std::iter::once(name).chain(pairs()).collect::<Vec<_>>();
        assert!(run(&node, &words(b"MSETNX")).0.is_error(), "as one it does not go");
        let (reply, turns) = run(&node, &words(b"MSET"));
        assert!(reply == Reply::Ok && turns > 0, "{reply:?}");
        assert_eq!(run(&node, &[b"STRLEN", b"699"]).0, Reply::Integer(10_000));
    }
}
