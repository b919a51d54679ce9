//! Glob patterns with Redis' rules: `*`, `?`, `[abc]`, `[^a-z]`, and `\` to escape a character.

/// Whether matching is case-sensitive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Case {
    /// Case-sensitive, as for keys.
    Exact,
    /// Case-insensitive, as for the names of settings and commands.
    Ignored,
}

/// Returns whether `text` matches `pattern`. Both may contain arbitrary bytes. Redis' quirks are preserved:
/// an unclosed class ends with the pattern, `[]` matches nothing, `[^]` matches any byte, an escaped
/// character in a class is always case-sensitive, and only the empty pattern matches the empty text.
///
/// Every element except `*` consumes exactly one byte, so after a mismatch only the last `*` has to consume
/// one more. Matching therefore takes at most `pattern.len() × text.len()` steps for any pattern.
pub fn glob_match(pattern: &[u8], text: &[u8], case: Case) -> bool {
    matches(pattern, text, case, Unit::Byte)
}

/// Like [`glob_match`], but case-sensitive, and `?` matches a whole character of UTF-8.
pub fn glob_match_characters(pattern: &[u8], text: &[u8]) -> bool {
    matches(pattern, text, Case::Exact, Unit::Character)
}

/// What `?` matches.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unit {
    Byte,
    Character,
}

/// Returns whether `text` matches a glob pattern with Redis' rules. `unit` says whether `?` matches one byte or one
/// character of UTF-8. After a mismatch, the last `*` consumes one more byte, and matching resumes behind it.
fn matches(pattern: &[u8], text: &[u8], case: Case, unit: Unit) -> bool {
    // As in Redis, not even `*` matches the empty text.
    if text.is_empty() {
        return pattern.is_empty();
    }

    let mut pattern_index = 0;
    let mut text_index = 0;
    // Where to resume after a mismatch: the pattern index after the last `*`, and the index of the first byte
    // that this `*` has not consumed yet.
    let mut retry: Option<(usize, usize)> = None;

    while let Some(byte) = text.get(text_index) {
        let rest = pattern.get(pattern_index..).unwrap_or_default();
        let (fits, width) = match rest {
            [] => (false, 0),
            [b'*', after @ ..] => {
                if after.iter().all(|symbol| *symbol == b'*') {
                    return true;
                }
                pattern_index += 1;
                retry = Some((pattern_index, text_index));
                continue;
            }
            _ => match_element(rest, *byte, case),
        };

        if fits {
            pattern_index += width;
            text_index += 1;
            if unit == Unit::Character && rest.starts_with(b"?") {
                let is_continuation = |byte: &&u8| **byte & 0xC0 == 0x80;
                text_index += text.iter().skip(text_index).take_while(is_continuation).count();
            }
        } else if let Some((after_star, from)) = retry {
            pattern_index = after_star;
            text_index = from + 1;
            retry = Some((after_star, text_index));
        } else {
            return false;
        }
    }

    // The text is used up, so only stars may remain of the pattern.
    pattern.get(pattern_index..).unwrap_or_default().iter().all(|symbol| *symbol == b'*')
}

/// Returns the literal prefix that all texts matching `pattern` share.
pub fn literal_prefix(pattern: &[u8]) -> Vec<u8> {
    let mut prefix = Vec::new();
    let mut rest = pattern;
    loop {
        rest = match rest {
            [b'*' | b'?' | b'[', ..] | [b'\\'] | [] => return prefix,
            [b'\\', literal, after @ ..] | [literal, after @ ..] => {
                prefix.push(*literal);
                after
            }
        };
    }
}

/// Returns whether the first element of `pattern` matches `byte`, and the length of that element. The pattern
/// must not be empty or begin with `*`.
fn match_element(pattern: &[u8], byte: u8, case: Case) -> (bool, usize) {
    match pattern {
        [b'?', ..] => (true, 1),
        [b'[', class @ ..] => {
            let (fits, width) = match_class(class, byte, case);
            (fits, width + 1)
        }
        [b'\\', literal, ..] => (same(*literal, byte, case), 2),
        [literal, ..] => (same(*literal, byte, case), 1),
        [] => (false, 0),
    }
}

/// Matches a character class, given without its opening `[`. Returns whether it contains `byte`, and its
/// length including the `]`. As in Redis, an unclosed class ends with the pattern, an escaped character is always
/// case-sensitive, and the ends of a range may be in either order.
fn match_class(class: &[u8], byte: u8, case: Case) -> (bool, usize) {
    let negated = class.first() == Some(&b'^');
    let mut index = usize::from(negated);
    let mut is_listed = false;
    loop {
        match class.get(index..).unwrap_or_default() {
            [] => return (is_listed != negated, index),
            [b'\\', literal, ..] => {
                is_listed |= *literal == byte;
                index += 2;
            }
            [b']', ..] => return (is_listed != negated, index + 1),
            [from, b'-', to, ..] => {
                let from = folded(*from, case);
                let to = folded(*to, case);
                is_listed |= (from.min(to)..=from.max(to)).contains(&folded(byte, case));
                index += 3;
            }
            [literal, ..] => {
                is_listed |= same(*literal, byte, case);
                index += 1;
            }
        }
    }
}

fn folded(byte: u8, case: Case) -> u8 {
    match case {
        Case::Exact => byte,
        Case::Ignored => byte.to_ascii_lowercase(),
    }
}

fn same(left: u8, right: u8, case: Case) -> bool {
    folded(left, case) == folded(right, case)
}

#[cfg(test)]
mod tests {
    use super::literal_prefix;

    #[test]
    fn prefixes_end_at_the_first_byte_that_is_not_literal() {
        for (pattern, prefix) in [
            ("user:*", "user:"),
            ("a?b", "a"),
            ("a[b]", "a"),
            (r"a\*b*", "a*b"),
            (r"a\", "a"),
            ("", ""),
            ("*", ""),
        ] {
            assert_eq!(literal_prefix(pattern.as_bytes()), prefix.as_bytes(), "{pattern}");
        }
    }

    use super::{Case, glob_match, match_class, match_element};
    use proptest::prelude::*;

    fn exact(pattern: &str, text: &str) -> bool {
        glob_match(pattern.as_bytes(), text.as_bytes(), Case::Exact)
    }

    #[test]
    fn patterns_match_as_in_redis() {
        for (pattern, text) in [
            ("h?llo", "hello"),
            ("h*llo", "hllo"),
            ("h*llo", "heeeello"),
            ("h[ae]llo", "hallo"),
            ("h[^e]llo", "hbllo"),
            ("h[a-b]llo", "hbllo"),
            ("h[b-a]llo", "hallo"),
            ("*", "x"),
            ("***", "x"),
            ("a**b", "ab"),
            ("\\*", "*"),
            ("a\\", "a\\"),
            ("[abc", "c"),
            ("[\\]]", "]"),
            ("[^]", "x"),
            ("[^", "x"),
            ("*[0-9]?", "key:17"),
            ("", ""),
        ] {
            assert!(exact(pattern, text), "{pattern:?} should match {text:?}");
        }
        for (pattern, text) in [
            ("h[^e]llo", "hello"),
            ("h[ae]llo", "hillo"),
            ("?", ""),
            ("*", ""),
            ("", "x"),
            ("[]", "]"),
            ("[", "["),
            ("\\*", "x"),
            ("a*b", "abc"),
            ("HELLO", "hello"),
            ("a*b*c", "ab"),
        ] {
            assert!(!exact(pattern, text), "{pattern:?} should not match {text:?}");
        }
        assert!(glob_match(b"MAX*[A-C]", b"maxmemb", Case::Ignored));
        assert!(!glob_match(b"[\\A]", b"a", Case::Ignored));
    }

    #[test]
    fn many_stars_cost_no_more_than_length_times_length() {
        let pattern = "a*".repeat(2_000) + "b";
        let text = "a".repeat(20_000);
        assert!(!exact(&pattern, &text));
    }

    /// A naive reference matcher that tries every length that a `*` may consume.
    fn plain(pattern: &[u8], text: &[u8]) -> bool {
        match (pattern, text) {
            ([], []) => true,
            ([b'*', rest @ ..], []) => plain(rest, text),
            (_, []) | ([], _) => false,
            ([b'*', rest @ ..], [_, behind @ ..]) => plain(rest, text) || plain(pattern, behind),
            (_, [byte, behind @ ..]) => {
                let (fits, width) = match_element(pattern, *byte, Case::Exact);
                fits && plain(&pattern[width..], behind)
            }
        }
    }

    proptest! {
        #[test]
        fn the_fast_matcher_agrees_with_the_plain_one(
            pattern in r"([ab?*\[\]^\\-]|\[[ab^-]{1,3}\]){0,10}",
            text in r"[ab*\[\]^\\-]{1,10}",
        ) {
            prop_assert_eq!(exact(&pattern, &text), plain(pattern.as_bytes(), text.as_bytes()));
        }

        #[test]
        fn arbitrary_patterns_do_not_panic(pattern: Vec<u8>, text: Vec<u8>, byte: u8) {
            glob_match(&pattern, &text, Case::Ignored);
            prop_assert!(match_class(&pattern, byte, Case::Exact).1 <= pattern.len());
        }
    }
}
