//! Answers a batch's reads of a large sorted set on its leader, by the same code as a command within one group.

use super::query::{MemberRead, PAGE_BYTES, QueryResult};
use crate::evaluate::disk::cache_miss::Needs;
use crate::evaluate::leader::EvalContext;
use crate::evaluate::site::Isolation;
use bytes::Bytes;
use kvorum_model::{ElementRange, ErrorReply, Stop, View};
use std::ops::ControlFlow;

/// Reads the tree keys from `low` to `high` of the collection `owner` without blocking. The inner error says what must
/// be loaded before the caller tries again, and the outer one is a failure of the read.
pub fn read_members(
    context: &EvalContext<'_>,
    owner: &[u8],
    low: &[u8],
    high: &[u8],
    read: MemberRead,
) -> Result<Result<QueryResult, Needs>, ErrorReply> {
    let mut view = context.evaluation(Isolation::All, None).view;
    let is_backward = matches!(read, MemberRead::Page { is_backward: true, .. });
    match answer(&view, ElementRange::between(owner, low, high, is_backward), read) {
        Ok(result) => Ok(Ok(result)),
        Err(Stop::WouldRead | Stop::TooLong) => Ok(Err(view.take_needs(None))),
        Err(Stop::Error(error)) => Err(error),
    }
}

/// Reads a range of a collection as `read` asks: its size, an indexed member near a rank, or a page of its elements.
fn answer(view: &dyn View, range: ElementRange<'_>, read: MemberRead) -> Result<QueryResult, Stop> {
    Ok(match read {
        MemberRead::Count => QueryResult::Number { number: view.count(&range)? },
        MemberRead::Anchor { rank } => {
            let anchor =
                view.anchor(&range, rank)?.map(|(key, before)| (Bytes::copy_from_slice(&key), before));
            QueryResult::Anchor { anchor }
        }
        MemberRead::Page { limit, .. } => {
            let range = range.limit(limit as usize);
            let mut entries = Vec::new();
            let mut bytes = 0;
            view.elements(&range, &mut |rest, value| {
                bytes += rest.len() + value.len();
                entries.push((Bytes::copy_from_slice(&range.key(rest)), value.to_bytes()));
                if bytes < PAGE_BYTES { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })?;

            QueryResult::Elements {
                is_complete: bytes < PAGE_BYTES && entries.len() < range.elements_max(),
                entries,
            }
        }
    })
}
