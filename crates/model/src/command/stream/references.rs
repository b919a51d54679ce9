//! What happens to the references of consumer groups when stream entries are removed.

use super::entries::{EntrySelection, Stream};
use super::group::{Group, READ_TOGETHER};
use super::id::StreamId;
use crate::context::Context;
use crate::error::Stop;

/// The treatment of an entry that consumer groups still refer to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Policy {
    /// Delete the entry, and leave it in the groups' lists of pending entries.
    KeepRef,
    /// Delete the entry, also from the groups' lists of pending entries.
    DelRef,
    /// Delete the entry only if every group has read and acknowledged it.
    Acked,
}

impl Policy {
    pub(super) fn named(word: &[u8]) -> Option<Policy> {
        let all = [("KEEPREF", Policy::KeepRef), ("DELREF", Policy::DelRef), ("ACKED", Policy::Acked)];
        all.into_iter().find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes())).map(|(_, policy)| policy)
    }
}

/// Returns the highest id that every group has read.
pub(super) fn read_by_all(groups: &[Group]) -> StreamId {
    groups.iter().map(|group| group.last_id).min().unwrap_or(StreamId::MAX)
}

impl<'r> Stream<'r> {
    /// Removes the first `count` entries, also from the lists of pending entries. `count` must not be 0.
    pub(super) fn remove_first_with_references(
        &mut self,
        context: &mut Context<'_, 'r>,
        count: u64,
    ) -> Result<(), Stop> {
        let first = EntrySelection::from(StreamId::ZERO).limit(usize::try_from(count).unwrap_or(usize::MAX));
        let removed = self.ids(context, first)?;

        for mut group in self.groups(context)? {
            let mut pending = self.all_pending(
                context,
                &group,
                None,
                StreamId::ZERO,
                removed.last().copied().unwrap_or(StreamId::ZERO),
                usize::MAX,
            )?;
            // References to entries that were deleted earlier remain, as in Redis.
            pending.retain(|(id, _)| removed.binary_search(id).is_ok());

            for (id, _) in &pending {
                self.acknowledge(context, &mut group, *id)?;
            }
            if !pending.is_empty() {
                self.save_group(context, group)?;
            }
        }

        self.remove_first(context, count)
    }

    /// Removes up to `count` of the oldest stream entries that every group has read and acknowledged, with ids up to
    /// `last`. Entries that are still pending in a group are skipped. Returns the number removed.
    pub(super) fn remove_acknowledged(
        &mut self,
        context: &mut Context<'_, 'r>,
        last: StreamId,
        count: u64,
    ) -> Result<u64, Stop> {
        let groups = self.groups(context)?;
        let last = last.min(read_by_all(&groups));

        // The entries before the first pending one are removed as a range, and the `later` ones one by one.
        let mut leading = 0;
        let mut later = Vec::new();
        let mut still_pending = 0;
        let mut next = Some(StreamId::ZERO);
        while let Some(first) = next {
            let remaining = usize::try_from(count - leading).unwrap_or(usize::MAX) - later.len();
            if remaining == 0 {
                break;
            }
            // Allow for as many pending entries as have been met so far, so that the pages grow while they are skipped.
            let page = remaining.saturating_add(still_pending).min(READ_TOGETHER);
            let ids =
                self.ids(context, EntrySelection { last, ..EntrySelection::from(first).limit(page) })?;
            next = ids.last().and_then(|id| id.next());

            for id in ids {
                if leading + later.len() as u64 == count {
                    break;
                } else if self.is_pending(context, &groups, id)? {
                    still_pending += 1;
                } else if still_pending == 0 {
                    leading += 1;
                } else {
                    later.push(id);
                }
            }
        }

        // As in Redis, trimming does not count as a deletion in `XINFO STREAM`.
        let max_deleted_id = self.state.max_deleted_id;
        for id in &later {
            self.delete(context, *id)?;
        }
        self.state.max_deleted_id = max_deleted_id;

        if leading > 0 {
            self.remove_first(context, leading)?;
        }
        Ok(leading + later.len() as u64)
    }

    fn is_pending(&self, context: &Context<'_, 'r>, groups: &[Group], id: StreamId) -> Result<bool, Stop> {
        for group in groups {
            if self.pending(context, group, id)?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
