//! The state of a stream, as stored in its metadata entry.
//!
//! ```text
//! state = last id 16 · first id 16 · highest deleted id 16 · entries added, varint · groups, varint
//! ```

use super::id::StreamId;
use super::record::{Reader, put_id};
use crate::element::put_varint;

/// The state of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct State {
    /// Number of entries.
    pub(super) length: u64,
    /// The last assigned id. The next id is greater, even if that entry has been deleted.
    pub(super) last_id: StreamId,
    /// The id of the first entry, or 0-0 if there is none. Anything stored below it is garbage.
    pub(super) first_id: StreamId,
    /// The highest id that `XDEL` has deleted.
    pub(super) max_deleted_id: StreamId,
    /// Number of entries that were ever added.
    pub(super) entries_added: u64,
    /// Number of consumer groups.
    pub(super) groups: u64,
}

impl State {
    /// Decodes the state of a stream that has `length` entries. Returns `None` if it is damaged.
    pub(super) fn read(length: u64, bytes: &[u8]) -> Option<State> {
        let mut reader = Reader::new(bytes);
        Some(State {
            length,
            last_id: reader.id()?,
            first_id: reader.id()?,
            max_deleted_id: reader.id()?,
            entries_added: reader.number()?,
            groups: reader.number()?,
        })
    }

    pub(super) fn to_bytes(self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(60);
        for id in [self.last_id, self.first_id, self.max_deleted_id] {
            put_id(&mut bytes, id);
        }
        put_varint(&mut bytes, self.entries_added);
        put_varint(&mut bytes, self.groups);
        bytes
    }

    /// Returns whether `XDEL` may have deleted an entry at or after `start`, so that entries cannot be
    /// counted from ids.
    fn has_gap_from(&self, start: StreamId) -> bool {
        self.length > 0
            && self.max_deleted_id > StreamId::ZERO
            && self.max_deleted_id >= self.first_id.max(start)
    }

    /// Returns the number of entries ever added up to and including `id`, if it can be determined.
    pub(super) fn added_up_to(&self, id: StreamId) -> Option<u64> {
        if self.entries_added == 0 {
            return Some(0);
        }
        if id == self.last_id || (self.length == 0 && id < self.last_id) {
            return Some(self.entries_added);
        }

        // Counting back from the length works only up to the first entry, and only if none was deleted after it.
        let has_gap = self.max_deleted_id > StreamId::ZERO && self.max_deleted_id >= self.first_id;
        if id > self.first_id || id > self.last_id || has_gap {
            return None;
        }

        let added_before_first = self.entries_added.saturating_sub(self.length);
        Some(added_before_first.saturating_add(u64::from(id == self.first_id)))
    }

    /// Returns a group's count of read entries after it reads the entry `id`, given its previous last
    /// delivered id `last_id` and its previous count `read`.
    pub(super) fn entries_read_after(
        &self,
        last_id: StreamId,
        read: Option<u64>,
        id: StreamId,
    ) -> Option<u64> {
        match read {
            // Counting on is valid only if no entry after `last_id` can have been trimmed or deleted.
            Some(read) if last_id >= self.first_id && !self.has_gap_from(last_id) => {
                Some(read.saturating_add(1))
            }
            _ if self.entries_added > 0 => self.added_up_to(id),
            unknown => unknown,
        }
    }

    /// Returns the number of entries not yet delivered to a group, if it can be determined. `last_id` is the
    /// last delivered id, and `read` is the group's count of read entries.
    pub(super) fn lag(&self, last_id: StreamId, read: Option<u64>) -> Option<i64> {
        let read = match read {
            _ if self.entries_added == 0 || self.length == 0 => return Some(0),
            // Entries that were trimmed before the group read them are no longer to be delivered.
            _ if last_id.max(self.max_deleted_id) < self.first_id => return Some(self.length.cast_signed()),
            // The group's own count is valid only if no entry from `last_id` on may have been deleted.
            Some(read) if !self.has_gap_from(last_id) => read,
            _ => self.added_up_to(last_id)?,
        };
        // `XGROUP` accepts any count of read entries, so the result may be negative.
        Some(self.entries_added.cast_signed().wrapping_sub(read.cast_signed()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(ms: u64) -> StreamId {
        StreamId::new(ms, 0)
    }

    /// Returns a stream that has only entries 3 to 6 of the 6 that were added.
    fn trimmed() -> State {
        State { length: 4, last_id: id(6), first_id: id(3), entries_added: 6, ..State::default() }
    }

    #[test]
    fn the_encoding_is_stable() {
        let state = State { max_deleted_id: id(1), groups: 2, entries_added: 300, ..trimmed() };
        let bytes = state.to_bytes();
        let golden = [
            &6u64.to_be_bytes()[..],
            &[0; 8],
            &3u64.to_be_bytes(),
            &[0; 8],
            &1u64.to_be_bytes(),
            &[0; 8],
            b"\xac\x02\x02",
        ];
        assert_eq!(bytes, golden.concat());
        assert_eq!(State::read(4, &bytes), Some(state));
        assert!((0..bytes.len()).all(|length| State::read(4, &bytes[..length]).is_none()));
    }

    #[test]
    fn the_entries_before_an_id_are_counted_where_that_is_known() {
        let state = trimmed();
        let counts = [0, 1, 3, 4, 6, 7].map(|ms| state.added_up_to(id(ms)));
        assert_eq!(counts, [Some(2), Some(2), Some(3), None, Some(6), None]);
        let gap = State { max_deleted_id: id(4), length: 3, ..state };
        assert_eq!([1, 3, 6].map(|ms| gap.added_up_to(id(ms))), [None, None, Some(6)]);
        let empty = State { length: 0, first_id: StreamId::ZERO, ..state };
        assert_eq!([0, 6, 7].map(|ms| empty.added_up_to(id(ms))), [Some(6), Some(6), None]);
    }

    #[test]
    fn the_lag_of_a_group_is_computed() {
        let state = trimmed();
        assert_eq!(state.lag(id(4), Some(4)), Some(2));
        assert_eq!(state.lag(id(4), None), None);
        assert_eq!(state.lag(id(0), None), Some(4));
        // The undelivered entry 2 was trimmed, so it does not count, neither before nor after the next read.
        assert_eq!(state.lag(id(1), Some(1)), Some(4));
        assert_eq!(state.entries_read_after(id(1), Some(1), id(3)), Some(3));
        // An undelivered entry was deleted, so the lag cannot be derived from the count.
        let gap = State { max_deleted_id: id(5), length: 3, ..state };
        assert_eq!([gap.lag(id(4), Some(4)), gap.lag(id(6), Some(6))], [None, Some(0)]);
        assert_eq!(State::default().lag(id(9), None), Some(0));
    }
}
