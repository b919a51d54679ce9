//! Looks up several words of a command in a single pass over a collection.

use crate::packed::{Packed, Packer, is_same};
use foldhash::HashMap;
use smallvec::SmallVec;

/// Words up to this number are compared one by one; above it they are hashed.
const COMPARED_WORDS_MAX: usize = 16;

/// A set of distinct arguments of a command, in insertion order, which tracks the ones that have been found
/// in a collection.
#[derive(Debug, Default)]
pub(super) struct Distinct<'w> {
    words: SmallVec<(&'w [u8], bool), 4>,
    /// Maps each word to its index in `words`. Empty while there are few words.
    places: HashMap<&'w [u8], usize>,
    left: usize,
}

impl<'w> Distinct<'w> {
    pub(super) fn of(words: impl IntoIterator<Item = &'w [u8]>) -> Distinct<'w> {
        let mut all = Distinct::default();
        for word in words {
            all.insert(word);
        }
        all
    }

    /// Adds a word unless it is already present, and returns its index.
    pub(super) fn insert(&mut self, word: &'w [u8]) -> usize {
        if let Some(place) = self.place(word) {
            return place;
        }

        // A few words are searched linearly. The map `places` is built when they become too many, and maintained from
        // then on.
        let place = self.words.len();
        if place == COMPARED_WORDS_MAX {
            self.places = self.words.iter().enumerate().map(|(index, (known, _))| (*known, index)).collect();
        }
        if place >= COMPARED_WORDS_MAX {
            self.places.insert(word, place);
        }

        let is_found = false;
        self.words.push((word, is_found));
        self.left += 1;
        place
    }

    /// Returns the index of a word.
    pub(super) fn place(&self, word: &[u8]) -> Option<usize> {
        if self.words.len() > COMPARED_WORDS_MAX {
            return self.places.get(word).copied();
        }
        self.words.iter().position(|(known, _)| is_same(known, word))
    }

    /// Marks a word as found and returns its index. Returns `None` if it is not in the set or was already
    /// found.
    pub(super) fn mark_found(&mut self, word: &[u8]) -> Option<usize> {
        let place = self.place(word)?;
        let (_, is_found) = self.words.get_mut(place).filter(|(_, is_found)| !is_found)?;
        *is_found = true;
        self.left -= 1;
        Some(place)
    }

    /// Number of words.
    pub(super) fn len(&self) -> usize {
        self.words.len()
    }

    /// Returns the number of the command's distinct arguments that have not been found in the collection.
    pub(super) fn left(&self) -> usize {
        self.left
    }

    /// Iterates over all distinct arguments, in insertion order.
    pub(super) fn words(&self) -> impl Iterator<Item = &'w [u8]> + Clone {
        self.words.iter().map(|(word, _)| *word)
    }

    /// Returns the command's distinct arguments that have not been found in the collection, each with its
    /// index.
    pub(super) fn missing(&self) -> impl Iterator<Item = (usize, &'w [u8])> + Clone {
        let words = self.words.iter().enumerate();
        words.filter(|(_, (_, is_found))| !is_found).map(|(place, (word, _))| (place, *word))
    }
}

/// Returns a copy of a collection without the elements for which `drops` returns true, or `None` if none are
/// dropped. Elements are handled in groups of `width` (2 for the field and value of a hash), and `drops`
/// receives the first of each group.
pub(super) fn without<'v>(
    all: &'v Packed,
    width: usize,
    mut drops: impl FnMut(&'v [u8]) -> bool,
) -> Option<Packer> {
    let mut rest = Packer::new(all.bytes());
    // The elements between the dropped ones are copied in whole stretches. This is the start of the next one.
    let mut uncopied = all.iter();
    let mut cursor = all.iter();

    loop {
        let before = cursor.clone();
        let Some(element) = cursor.next() else { break };
        for _ in 1..width {
            cursor.next();
        }

        if drops(element) {
            rest.run(uncopied.until(&before));
            uncopied = cursor.clone();
        }
    }

    rest.run(uncopied.rest());
    (rest.len() < all.len()).then_some(rest)
}
