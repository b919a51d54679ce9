//! Limits the memory for parsed documents.
//!
//! Each search and the indexer may parse an ordinary document at any time. A large one may take as much memory as a
//! command, so only one of those is parsed at once on a node.

use crate::local_store::LocalStore;
use parking_lot::MutexGuard;

/// An ordinary document takes at most one part in this many of the memory.
const MEMORY_PER_DOCUMENT: u64 = 64;

/// A value that was made from a document.
pub(super) struct Parsed<'l, T> {
    pub(super) value: T,
    /// Present if the document is large.
    _turn: Option<MutexGuard<'l, ()>>,
}

/// Calls `parse` with the memory for an ordinary document, and again with the memory for a large one if that does not
/// suffice. Blocks. The caller must drop the result before it calls this function again.
pub(super) fn parse_within_limit<T, E>(
    local: &LocalStore,
    mut parse: impl FnMut(u64) -> Result<T, E>,
    needs_more_memory: impl Fn(&E) -> bool,
) -> Result<Parsed<'_, T>, E> {
    let large_bytes = local.limits.reply_bytes_max;
    let ordinary_bytes = large_bytes.min(local.settings.memory_bytes / MEMORY_PER_DOCUMENT);

    match parse(ordinary_bytes) {
        Err(error) if needs_more_memory(&error) => {}
        result => return result.map(|value| Parsed { value, _turn: None }),
    }

    let turn = local.search_permits.large_document.lock();
    let value = parse(large_bytes)?;
    Ok(Parsed { value, _turn: Some(turn) })
}
