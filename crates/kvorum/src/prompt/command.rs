//! Helpers for the words of a command.

/// Returns a word as text, or an empty string if the command is shorter.
pub(super) fn word(words: &[Vec<u8>], at: usize) -> String {
    words.get(at).map(|word| String::from_utf8_lossy(word).into_owned()).unwrap_or_default()
}

/// Returns whether a word is `name`, ignoring case.
pub(super) fn is(words: &[Vec<u8>], at: usize, name: &str) -> bool {
    words.get(at).is_some_and(|word| word.eq_ignore_ascii_case(name.as_bytes()))
}

/// Builds a command.
pub(super) fn command(words: &[&str]) -> Vec<Vec<u8>> {
    words.iter().map(|word| word.as_bytes().to_vec()).collect()
}
