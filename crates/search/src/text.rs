//! Divides text into words and tags, and reduces words to their stems.

use frostem::{Algorithm, Stemmer};
use std::borrow::Cow;

/// The words that Redis ignores by default, in alphabetical order.
const ENGLISH_STOPWORDS: [&str; 33] = [
    "a", "an", "and", "are", "as", "at", "be", "but", "by", "for", "if", "in", "into", "is", "it", "no",
    "not", "of", "on", "or", "such", "that", "the", "their", "then", "there", "these", "they", "this", "to",
    "was", "will", "with",
];

/// A longer word is its own stem.
const STEMMED_BYTES_MAX: usize = 64;

/// The words that are neither indexed nor searched.
#[derive(Debug)]
pub(crate) enum Stopwords {
    English,
    /// Sorted, and in lower case.
    Custom(Vec<Vec<u8>>),
}

impl Stopwords {
    pub(crate) fn custom(words: &[&[u8]]) -> Stopwords {
        let mut words: Vec<Vec<u8>> = words.iter().map(|word| lower_case(word).into_owned()).collect();
        words.sort_unstable();
        Stopwords::Custom(words)
    }

    pub(crate) fn contains(&self, word: &[u8]) -> bool {
        match self {
            Stopwords::English => {
                ENGLISH_STOPWORDS.binary_search_by(|known| known.as_bytes().cmp(word)).is_ok()
            }
            Stopwords::Custom(words) => words.binary_search_by(|known| known.as_slice().cmp(word)).is_ok(),
        }
    }
}

pub(crate) fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}

/// Returns the length of the word at the start of `text`. A backslash makes the next character a part of it.
pub(crate) fn word_length(text: &[u8]) -> usize {
    let mut length = 0;
    loop {
        match text[length..] {
            [b'\\', _, ..] => length += 2,
            [byte, ..] if is_word_byte(byte) => length += 1,
            _ => return length,
        }
    }
}

/// Removes each backslash that escapes punctuation (including `_`), a space or a control character. One before a letter
/// or a digit is kept.
pub(crate) fn unescaped(text: &[u8]) -> Cow<'_, [u8]> {
    if !text.contains(&b'\\') {
        return Cow::Borrowed(text);
    }

    let mut result = Vec::with_capacity(text.len());
    let mut bytes = text.iter().copied().peekable();
    while let Some(byte) = bytes.next() {
        let is_escaped = |next: &u8| byte == b'\\' && (!is_word_byte(*next) || *next == b'_');
        result.push(bytes.next_if(is_escaped).unwrap_or(byte));
    }
    Cow::Owned(result)
}

/// Converts a text to lower case, without a copy if it is ASCII and has no capitals. Of invalid UTF-8, only the ASCII
/// letters are converted.
pub(crate) fn lower_case(text: &[u8]) -> Cow<'_, [u8]> {
    if text.iter().all(|byte| byte.is_ascii() && !byte.is_ascii_uppercase()) {
        return Cow::Borrowed(text);
    }

    match std::str::from_utf8(text) {
        // Each character is converted by itself, so that the result for a prefix is a prefix of the result.
        Ok(text) => Cow::Owned(text.chars().flat_map(fold_case).collect::<String>().into_bytes()),
        Err(_) => Cow::Owned(text.to_ascii_lowercase()),
    }
}

/// Converts a character to lower case. Greek has a second small sigma for the end of a word, which becomes the usual one.
fn fold_case(character: char) -> std::char::ToLowercase {
    if character == 'ς' { 'σ'.to_lowercase() } else { character.to_lowercase() }
}

/// Returns the form in which a word is compared.
pub(crate) fn normalized(word: &[u8]) -> Cow<'_, [u8]> {
    match unescaped(word) {
        Cow::Borrowed(word) => lower_case(word),
        Cow::Owned(word) => Cow::Owned(lower_case(&word).into_owned()),
    }
}

/// Returns the normalized words of a text, without stopwords.
pub(crate) fn words<'t>(mut text: &'t [u8], stopwords: &'t Stopwords) -> impl Iterator<Item = Cow<'t, [u8]>> {
    let next = move || {
        while !text.is_empty() {
            let length = word_length(text);
            let word = &text[..length];
            // A length of 0 means that the next byte is a separator, which is skipped.
            text = &text[length.max(1)..];
            if length > 0 {
                return Some(normalized(word));
            }
        }
        None
    };
    std::iter::from_fn(next).filter(|word| !stopwords.contains(word))
}

/// Returns the English stem of a normalized word. A word that is very long, is not UTF-8 or does not begin with an ASCII
/// letter is its own stem.
///
/// A stem always begins with the same byte as its word, so that [`has_stem`] can reject most words without stemming
/// them.
pub(crate) fn stem(word: &[u8]) -> Cow<'_, [u8]> {
    if word.len() > STEMMED_BYTES_MAX || !word.first().is_some_and(u8::is_ascii_lowercase) {
        return Cow::Borrowed(word);
    }
    let Ok(text) = std::str::from_utf8(word) else { return Cow::Borrowed(word) };

    match Stemmer::new(Algorithm::English).stem(text) {
        stem if stem.as_bytes().first() != word.first() => Cow::Borrowed(word),
        Cow::Borrowed(stem) => Cow::Borrowed(stem.as_bytes()),
        Cow::Owned(stem) => Cow::Owned(stem.into_bytes()),
    }
}

/// Returns whether a normalized word has this stem.
pub(crate) fn has_stem(word: &[u8], wanted: &[u8]) -> bool {
    word.first() == wanted.first() && *stem(word) == *wanted
}

/// The normalized words of a text, in about as much memory as the text. Each follows its length, which is one byte, or
/// [`LONG_WORD`] and four more.
#[derive(Default)]
pub(crate) struct WordList {
    encoded: Vec<u8>,
    len: usize,
}

const LONG_WORD: u8 = u8::MAX;

impl WordList {
    /// Appends a word after its length, which is one byte, or for a long word `LONG_WORD` and a `u32`.
    pub(crate) fn push(&mut self, word: &[u8]) {
        if word.len() < LONG_WORD.into() {
            self.encoded.push(word.len() as u8);
        } else {
            self.encoded.push(LONG_WORD);
            self.encoded.extend((word.len() as u32).to_le_bytes());
        }
        self.encoded.extend_from_slice(word);
        self.len += 1;
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Returns the words in order. Each is stored after its length, which is one byte, or `LONG_WORD` and a `u32`.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &[u8]> + Clone {
        let mut rest = &self.encoded[..];
        std::iter::from_fn(move || {
            let length = match *rest.split_off_first()? {
                LONG_WORD => u32::from_le_bytes(*rest.split_off(..4)?.first_chunk()?) as usize,
                length => length.into(),
            };
            rest.split_off(..length)
        })
    }
}
