//! Builds a hash, set or sorted set one element at a time. In a [long command](crate::pace) this takes memory
//! for one piece, however large the collection becomes.

use super::cursor::Cursor;
use super::members::{Member, Members, Shape};
use super::small::INTEGERS_MAX;
use super::{ElementRange, Expanded};
use crate::context::{Context, damaged};
use crate::error::Stop;
use crate::packed::Packed;
use bytes::Bytes;

/// The size of the elements, in bytes, beyond which a collection is certainly not packed.
const BUFFERED_BYTES_MAX: usize = 64 << 10;

/// A new collection, which replaces the value of its key when it is finished.
pub(crate) struct Builder<'r> {
    key: &'r [u8],
    shape: Shape,
    /// The elements so far, as long as the collection may turn out to be small enough to be packed.
    buffered: Vec<Member>,
    buffered_bytes: usize,
    /// The location of the elements, once they are stored as separate entries.
    members: Option<Members<'r>>,
    count: u64,
}

impl<'r> Builder<'r> {
    pub(crate) fn set(key: &'r [u8]) -> Builder<'r> {
        Builder::new(key, Shape::Set)
    }

    pub(crate) fn sorted_set(key: &'r [u8]) -> Builder<'r> {
        Builder::new(key, Shape::Sorted)
    }

    pub(super) fn new(key: &'r [u8], shape: Shape) -> Builder<'r> {
        Builder { key, shape, buffered: Vec::new(), buffered_bytes: 0, members: None, count: 0 }
    }

    /// Adds an element to the new collection; its name must differ from all earlier ones. Elements are buffered while
    /// the collection may still fit into a single value, and are written as separate entries after that.
    pub(crate) fn add(&mut self, context: &mut Context<'_, 'r>, element: Member) -> Result<(), Stop> {
        self.count += 1;
        let (name, value) = &element;
        self.buffered_bytes += name.len() + value.len();
        self.buffered.push(element);

        let members = match self.members {
            Some(members) => members,
            // `INTEGERS_MAX` is the size of the largest set that Redis keeps as a sorted array of integers.
            None if self.buffered.len() <= INTEGERS_MAX && self.buffered_bytes <= BUFFERED_BYTES_MAX => {
                return Ok(());
            }
            None => {
                let incarnation = context.new_incarnation(self.key)?;
                *self.members.insert(Members { key: self.key, shape: self.shape, incarnation })
            }
        };

        // All elements are new, so none has an old value.
        for (name, value) in self.buffered.drain(..) {
            members.set(context, &Packed::default(), &name, &value, None);
        }
        context.check_staging()
    }

    /// Adds the elements in a range of another collection for which `is_wanted` returns true. Returns
    /// the number of elements in the range.
    pub(super) fn add_range(
        &mut self,
        context: &mut Context<'_, 'r>,
        source: &Members<'_>,
        range: &ElementRange<'_>,
        is_wanted: impl Fn(&Member) -> bool,
    ) -> Result<u64, Stop> {
        let mut cursor = Cursor::new(range.clone());
        let mut count = 0;

        while let Some((rest, stored)) = cursor.next(context)? {
            let element =
                source.read(range, &rest, &stored).ok_or_else(|| damaged(source.key, "is damaged"))?;
            count += 1;
            if is_wanted(&element) {
                self.add(context, element)?;
            }
        }
        Ok(count)
    }

    /// Stores the collection under its key, or deletes the key if there are no elements. Returns their number.
    pub(crate) fn finish(
        self,
        context: &mut Context<'_, 'r>,
        expires_at: Option<u64>,
    ) -> Result<usize, Stop> {
        let Builder { key, shape, count, .. } = self;
        // Reading the old value makes the write below purge its separately stored elements, if it has any.
        context.prepare_overwrite(key)?;

        match self.members {
            // `add` has already written the elements as separate entries, so only the metadata is missing.
            Some(Members { incarnation, .. }) => {
                let all = Expanded { incarnation, count, state: Bytes::new(), expires_at };
                context.put_expanded(key, shape.value_type(), &all);
            }
            None if count == 0 => _ = context.delete_present(key)?,
            None => context.put_collection(key, shape.value_type(), shape.pack(self.buffered), expires_at)?,
        }
        Ok(usize::try_from(count).unwrap_or(usize::MAX))
    }
}
