//! A short list that does not allocate for the usual one or two entries.

use std::sync::Arc;

/// The number of entries that are stored inline.
const INLINE: usize = 2;

/// A short list of keys or op ids. Up to two entries are stored inline; a longer list is shared, so
/// that cloning it (into the log, into each follower's message) never allocates.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ShortList<T>(Inner<T>);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Inner<T> {
    // Unused elements hold the default value, so that equality and hashing can be derived.
    Inline(u8, [T; INLINE]),
    Shared(Arc<[T]>),
}

impl<T: Copy + Default> ShortList<T> {
    /// Returns an empty list.
    #[must_use]
    pub fn empty() -> ShortList<T> {
        ShortList(Inner::Inline(0, [T::default(); INLINE]))
    }

    /// Returns a list with one entry.
    #[must_use]
    pub fn one(entry: T) -> ShortList<T> {
        ShortList(Inner::Inline(1, [entry, T::default()]))
    }

    /// Copies `entries` into a list. Allocates only if there are more than two.
    #[must_use]
    pub fn of(entries: &[T]) -> ShortList<T> {
        match *entries {
            [] => ShortList::empty(),
            [one] => ShortList::one(one),
            [one, two] => ShortList(Inner::Inline(2, [one, two])),
            _ => ShortList(Inner::Shared(entries.into())),
        }
    }

    /// Returns the entries.
    #[must_use]
    pub fn as_slice(&self) -> &[T] {
        match &self.0 {
            Inner::Inline(count, entries) => entries.get(..usize::from(*count)).unwrap_or_default(),
            Inner::Shared(entries) => entries,
        }
    }
}

impl<T: Copy + Default> Default for ShortList<T> {
    fn default() -> Self {
        ShortList::empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_of_any_length_returns_its_entries() {
        for count in 0..6_u64 {
            let entries: Vec<u64> = (1..=count).collect();
            let names = ShortList::of(&entries);
            assert_eq!(names.as_slice(), entries);
            assert_eq!(names.clone(), names);
        }
        assert_eq!(ShortList::of(&[7_u64]), ShortList::one(7));
    }
}
