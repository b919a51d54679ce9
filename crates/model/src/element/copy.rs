//! Copies an expanded collection, or a string in pages, entry by entry.

use super::cursor::Cursor;
use super::list::LongList;
use super::members::Shape;
use super::{ElementKey, ElementRange, Expanded, Incarnation, Space};
use crate::context::{Context, damaged};
use crate::effects::Value;
use crate::error::Stop;
use crate::value_type::ValueType;
use crate::view::Record;

impl<'r> Context<'_, 'r> {
    /// Copies the expanded value `record` (one with a separate entry for each element or page) of the key `from` to the
    /// key `to`, under a new collection id. It must not be a stream. Fails if elements turn out to be missing.
    pub(crate) fn copy_entries(&mut self, from: &[u8], to: &'r [u8], record: &Record) -> Result<(), Stop> {
        let all =
            Expanded::read(&record.value, record.expires_at).ok_or_else(|| damaged(from, "is damaged"))?;
        if record.value_type == ValueType::List {
            return LongList::new(from, all).ok_or_else(|| damaged(from, "is damaged"))?.copy(self, to);
        }

        // Each space has a flag that says whether it holds exactly one entry for each element.
        let spaces: &[(Space, bool)] = match Shape::of(record.value_type) {
            Some(Shape::Hash) => {
                &[(Space::FIELDS, true), (Space::FIELD_TIMES, false), (Space::DUE_FIELDS, false)]
            }
            Some(Shape::Set) => &[(Space::MEMBERS, true)],
            Some(Shape::Sorted) => &[(Space::MEMBERS, true), (Space::SCORES, true)],
            // The count of a paged string is its length in bytes, and pages of zeros need not be stored.
            None => &[(Space::PAGES, record.value_type == ValueType::Bloom)],
        };

        let incarnation = self.new_incarnation(to)?;
        for (space, is_counted) in spaces {
            let range = ElementRange::all(from, all.incarnation, *space);
            // `RENAME` deletes the original, so a read that missed elements must not go unnoticed.
            let copied = self.copy_range(range, to, incarnation, *space)?;
            if *is_counted && copied != all.count {
                return Err(damaged(from, "has lost elements"));
            }
        }

        self.put_expanded(to, record.value_type, &Expanded { incarnation, ..all });
        Ok(())
    }

    /// Copies a range of entries into `space` of the collection `incarnation` under `key`, and returns their number.
    /// Fails as soon as the command's changes exceed its write limit.
    pub(crate) fn copy_range(
        &mut self,
        range: ElementRange<'_>,
        key: &'r [u8],
        incarnation: Incarnation,
        space: Space,
    ) -> Result<u64, Stop> {
        let mut cursor = Cursor::new(range);
        let mut count = 0;
        while let Some((rest, value)) = cursor.next(self)? {
            self.set_element(&ElementKey::new(key, incarnation, space, &[&rest]), Value::Owned(value));
            self.check_written(0)?;
            count += 1;
        }
        Ok(count)
    }
}
