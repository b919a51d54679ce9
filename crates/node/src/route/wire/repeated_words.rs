//! Sends the text of a script once, however often a forwarded transaction calls it.
//!
//! All calls by digest borrow the cached text, so they take little memory until they are copied. A word that repeats an earlier
//! one is therefore left empty. A last command, which no client can queue, lists these words:
//!
//! ```text
//! MULTI REPEATS repeats
//! repeat := the place of the empty word · the place of the original
//! place  := index of the command (4) · index of its word (4)
//! ```

use bytes::Bytes;
use kvorum_model::Args;
use std::collections::BTreeMap;

const MARKER: [&[u8]; 2] = [b"MULTI", b"REPEATS"];

/// Looking up a shorter word would cost more than copying it.
const REPEATED_BYTES_MIN: usize = 256;

/// The places of the long words that have been copied, by their address and length.
pub(super) struct Originals<Place>(BTreeMap<(usize, usize), Place>);

impl<Place: Clone> Originals<Place> {
    pub(super) fn new() -> Originals<Place> {
        Originals(BTreeMap::new())
    }

    /// Returns the place of an earlier word in the same memory. If there is none, `word` must be copied to `place`.
    pub(super) fn find_or_add(&mut self, word: &[u8], place: Place) -> Option<Place> {
        if word.len() < REPEATED_BYTES_MIN {
            return None;
        }

        let identity = (word.as_ptr().addr(), word.len());
        let original = self.0.get(&identity).cloned();
        self.0.entry(identity).or_insert(place);
        original
    }
}

/// Copies the words of commands. A long word in the same memory as an earlier one is left empty, and an additional
/// last command lists the places of these repeats and their originals.
pub(crate) fn encode<'w>(commands: impl Iterator<Item = Args<'w>>) -> Vec<Vec<Bytes>> {
    let mut originals = Originals::new();
    let mut repeats = Vec::new();
    let mut encoded = Vec::new();

    for (command, args) in (0_u32..).zip(commands) {
        let mut words = Vec::with_capacity(args.len());
        for (index, word) in (0_u32..).zip(args.words()) {
            let place = [command, index];
            match originals.find_or_add(word, place) {
                Some(original) => {
                    repeats.extend(place.into_iter().chain(original).flat_map(u32::to_le_bytes));
                    words.push(Bytes::new());
                }
                None => words.push(Bytes::copy_from_slice(word)),
            }
        }
        encoded.push(words);
    }

    if !repeats.is_empty() {
        encoded.push(MARKER.map(Bytes::from_static).into_iter().chain([repeats.into()]).collect());
    }
    encoded
}

/// Returns the words of the original commands, or `None` if the list of repeats is invalid. If the last command begins
/// with `MARKER`, it is that list and is removed. Each repeat is four little-endian `u32`s: the command and word index
/// of a word that was left empty, and those of its original.
pub(crate) fn decode(commands: &[Vec<Bytes>]) -> Option<Vec<Vec<&[u8]>>> {
    let mut words: Vec<Vec<&[u8]>> =
        commands.iter().map(|words| words.iter().map(Bytes::as_ref).collect()).collect();
    let Some(list) = words.pop_if(|last| last.starts_with(&MARKER)) else { return Some(words) };

    let [_, _, repeats] = list[..] else { return None };
    let (numbers, []) = repeats.as_chunks::<4>() else { return None };
    let (repeats, []) = numbers.as_chunks::<4>() else { return None };

    for repeat in repeats {
        let [command, index, from_command, from_index] =
            repeat.map(|bytes| u32::from_le_bytes(bytes) as usize);
        let original = *words.get(from_command)?.get(from_index)?;
        *words.get_mut(command)?.get_mut(index)? = original;
    }
    Some(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_word_is_sent_once_and_restored() {
        let text = vec![b'x'; 1000];
        let commands: [&[&[u8]]; 4] = [
            &[b"EVAL", &text, b"0"],
            &[b"SET", b"", &text[..999]],
            &[b"EVAL", &text, b"0"],
            &[b"ECHO", &text],
        ];

        let encoded = encode(commands.into_iter().map(Args::new));
        assert_eq!(encoded.iter().flatten().filter(|word| word.len() >= 999).count(), 2);
        assert_eq!(decode(&encoded).unwrap(), commands);
    }

    #[test]
    fn an_invalid_list_is_refused() {
        for repeats in [&[0; 15][..], &[0; 12], &[1; 16]] {
            let list = [MARKER[0], MARKER[1], repeats].map(Bytes::copy_from_slice);
            assert_eq!(decode(&[vec![Bytes::from_static(b"PING")], list.to_vec()]), None);
        }
    }
}
