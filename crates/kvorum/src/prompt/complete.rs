//! Completion and hints for the prompt. Commands and their syntax come from the server's documentation.
//! Namespaces and keys are fetched from the server over a separate connection.

use super::connection::{Connection, Target};
use super::docs::{Doc, Docs};
use kvorum_transfer::reply::Reply;
use kvorum_transfer::words;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// The timeout for fetching names from the server while the user waits.
const NAMES_WITHIN: Duration = Duration::from_millis(50);

/// The maximum number of keys offered.
const KEYS_MAX: usize = 100;

/// Completion for one server, user and namespace.
pub(super) struct Completions {
    docs: Rc<Docs>,
    target: Target,
    connection: RefCell<Option<Connection>>,
}

/// A line up to the cursor.
struct PartialLine {
    words: Vec<String>,
    /// The offset of the word that is being typed.
    start: usize,
    /// The word that is being typed, without its opening quote.
    part: String,
}

impl PartialLine {
    /// Splits a line into its complete words and the word that is being typed, which begins after the last whitespace
    /// outside quotes. Returns `None` if a quote ends within a word.
    fn of(line: &str) -> Option<PartialLine> {
        let mut start = 0;
        let mut quote = None;
        let mut is_escaped = false;
        for (index, letter) in line.char_indices() {
            match quote {
                Some(_) if is_escaped => is_escaped = false,
                Some('"') if letter == '\\' => is_escaped = true,
                Some(open) if letter == open => quote = None,
                Some(_) => {}
                None if matches!(letter, '"' | '\'') => quote = Some(letter),
                None if letter.is_ascii_whitespace() => start = index + 1,
                None => {}
            }
        }

        let (before, part) = line.split_at(start);
        let words = words::split(before.as_bytes())?;
        let words = words.iter().map(|word| String::from_utf8_lossy(word).into_owned()).collect();
        Some(PartialLine { words, start, part: part.trim_start_matches(['"', '\'']).to_owned() })
    }
}

impl Completions {
    pub(super) fn new(docs: Rc<Docs>, target: Target) -> Completions {
        Completions { docs, target, connection: RefCell::default() }
    }

    pub(super) fn is_for(&self, docs: &Rc<Docs>, target: &Target) -> bool {
        Rc::ptr_eq(&self.docs, docs) && self.target == *target
    }

    /// Returns the offset of the last word and its possible completions: names of commands or subcommands, namespaces
    /// after `SELECT`, or else arguments.
    pub(super) fn words(&self, line: &str) -> (usize, Vec<String>) {
        let Some(PartialLine { words, start, part }) = PartialLine::of(line) else {
            return (line.len(), Vec::new());
        };
        let is =
            |index: usize, name: &str| words.get(index).is_some_and(|word| word.eq_ignore_ascii_case(name));
        let command_names = |before: &str| {
            let docs = self.docs.starting_with(&format!("{before}{part}"));
            docs.map(|doc| match_case(doc.name.rsplit(' ').next().unwrap_or(&doc.name), &part))
                .collect::<Vec<_>>()
        };

        let found = match words.as_slice() {
            [] => command_names(""),
            [_] if is(0, "help") => command_names(""),
            [_] if is(0, "select") => self.namespaces(&part),
            [container] => {
                let subcommands = command_names(&format!("{container} "));
                if subcommands.is_empty() { self.arguments(&words, &part) } else { subcommands }
            }
            _ => self.arguments(&words, &part),
        };
        (start, found)
    }

    /// Completes an argument: with keys where the command takes one, otherwise with the keywords of its
    /// syntax.
    fn arguments(&self, words: &[String], part: &str) -> Vec<String> {
        let Some((doc, name_words)) = self.docs.find(words) else { return Vec::new() };
        if doc.has_key_at(words.len() - name_words) {
            return self.keys(part);
        }

        let tokens = doc.tokens().filter(|token| !part.is_empty() && starts(token, part));
        let mut found: Vec<String> = tokens.map(|token| match_case(token, part)).collect();
        found.sort_unstable();
        found.dedup();
        found
    }

    /// Returns the syntax of the arguments that may still follow, as a hint to show after the cursor. It begins with a
    /// space if the cursor is still in a word.
    pub(super) fn syntax(&self, line: &str) -> Option<String> {
        let PartialLine { mut words, part, .. } = PartialLine::of(line)?;
        let is_word_open = !part.is_empty();
        if is_word_open {
            words.push(part);
        }

        let (doc, name_words) = self.docs.find(&words)?;
        let rest = remaining_syntax(doc, words.get(name_words..).unwrap_or_default());
        let gap = if is_word_open { " " } else { "" };
        (!rest.is_empty()).then(|| format!("{gap}{rest}"))
    }

    /// Returns the namespaces whose names start with `part`, or none if the server does not answer in time.
    fn namespaces(&self, part: &str) -> Vec<String> {
        let until = now() + NAMES_WITHIN;
        let listed = self.ask(&[b"NAMESPACE", b"LIST"], until);
        let name = |row: Reply| row.into_items().into_iter().nth(1).map(|name| name.text());
        let names = listed.map(Reply::into_items).unwrap_or_default().into_iter().filter_map(name);
        names.filter(|name| name.starts_with(part)).collect()
    }

    /// Returns the keys that start with `part`, as many as are found in time.
    fn keys(&self, part: &str) -> Vec<String> {
        let until = now() + NAMES_WITHIN;
        let mut pattern = Vec::new();
        for byte in part.bytes() {
            if matches!(byte, b'*' | b'?' | b'[' | b']' | b'^' | b'-' | b'\\') {
                pattern.push(b'\\');
            }
            pattern.push(byte);
        }
        pattern.push(b'*');

        let mut keys = Vec::new();
        let mut cursor = b"0".to_vec();
        while keys.len() < KEYS_MAX {
            let Some(page) = self.ask(&[b"SCAN", &cursor, b"MATCH", &pattern, b"COUNT", b"1000"], until)
            else {
                break;
            };
            let mut parts = page.into_items().into_iter();
            cursor = parts.next().map(|next| next.text().into_bytes()).unwrap_or_default();
            keys.extend(parts.next().map(Reply::into_items).unwrap_or_default());
            if cursor == b"0" || cursor.is_empty() {
                break;
            }
        }

        let mut keys: Vec<String> = keys.into_iter().filter_map(quote_key).collect();
        keys.sort_unstable();
        keys.dedup();
        keys.truncate(KEYS_MAX);
        keys
    }

    /// Sends a command on the separate connection for completions, which is opened if necessary and kept for the next
    /// call. Returns `None` on an error, or if there is no reply before `until`.
    fn ask(&self, words: &[&[u8]], until: Instant) -> Option<Reply> {
        let time_left =
            || Some(until.saturating_duration_since(now())).filter(|time_left| !time_left.is_zero());
        let mut cached = self.connection.borrow_mut();
        let open = cached.take().and_then(|mut connection| (!connection.is_closed()).then_some(connection));
        let mut connection = match open {
            Some(open) => open,
            None => Connection::open(&self.target, Some(time_left()?)).ok()?,
        };

        connection.set_reply_timeout(time_left()?).ok()?;
        // The connection is put back only after a reply, because a late one would be mistaken for the next.
        let reply = connection.call(words).ok()?;
        *cached = Some(connection);
        (!matches!(reply, Reply::Error(_))).then_some(reply)
    }
}

#[expect(clippy::disallowed_methods, reason = "measures only how long the user has waited")]
fn now() -> Instant {
    Instant::now()
}

/// Formats a key as it must be typed, with quotes if necessary.
fn quote_key(key: Reply) -> Option<String> {
    let Reply::Bulk(key) = key else { return None };
    let is_plain = |byte: &u8| byte.is_ascii_graphic() && !matches!(byte, b'"' | b'\'' | b'\\');
    if !key.is_empty() && key.iter().all(is_plain) {
        return String::from_utf8(key).ok();
    }

    let mut quoted = Vec::new();
    words::quote(&key, &mut quoted);
    String::from_utf8(quoted).ok()
}

fn starts(word: &str, part: &str) -> bool {
    word.get(..part.len()).is_some_and(|start| start.eq_ignore_ascii_case(part))
}

/// Converts a keyword to the case in which the user is typing, and appends a space.
fn match_case(word: &str, part: &str) -> String {
    let is_lower = part.bytes().any(|byte| byte.is_ascii_lowercase());
    (if is_lower { word.to_ascii_lowercase() } else { word.to_owned() }) + " "
}

/// Returns the syntax of the arguments that remain after the words `given`. Required arguments take those words in order,
/// and one that is only partly typed shows its rest. Optional ones whose keywords were already typed are left out.
fn remaining_syntax(doc: &Doc, given: &[String]) -> String {
    // The typed words that no required argument has taken yet.
    let mut words_left = given.len();
    let mut remaining: Vec<&str> = Vec::new();

    for argument in doc.arguments() {
        let is_optional = argument.starts_with('[');
        if is_optional {
            let is_given = super::docs::tokens(argument)
                .any(|token| given.iter().any(|word| word.eq_ignore_ascii_case(token)));
            if !is_given {
                remaining.push(argument);
            }
            continue;
        }

        // `key [key ...]` is one required word, optionally followed by more.
        let (first, more) = argument
            .split_once(" [")
            .map_or((argument, None), |(first, _)| (first, argument.get(first.len() + 1..)));
        let words = first.split(' ').count();
        if words_left == 0 {
            remaining.push(argument);
        } else if words_left < words {
            remaining.extend(first.split(' ').skip(words_left));
            remaining.extend(more);
            words_left = 0;
        } else {
            words_left -= words;
            remaining.extend(more);
        }
    }
    remaining.join(" ")
}

#[cfg(test)]
mod tests {
    use super::super::docs::tests::example;
    use super::*;

    fn complete() -> Completions {
        // No server: nothing listens on port 0.
        let target = Target { address: "127.0.0.1:0".into(), ..Target::default() };
        Completions::new(Rc::new(example()), target)
    }

    #[test]
    fn commands_and_keywords_are_completed_from_the_documentation() {
        let complete = complete();
        let words = |line: &str| complete.words(line);
        assert_eq!(words("s"), (0, vec!["set ".to_owned()]));
        assert_eq!(words("CLIENT I"), (7, vec!["ID ".to_owned()]));
        assert_eq!(words("help cl"), (5, vec!["client ".to_owned()]));
        assert_eq!(words("set a k"), (6, vec!["keepttl ".to_owned()]));
        assert_eq!(words("set a \"b c"), (6, vec![]));
        assert_eq!(words("set a"), (4, vec![]), "a key, and no server to ask");
        assert_eq!(words("\"a\"b c"), (6, vec![]));
    }

    #[test]
    fn the_hint_shows_the_remaining_arguments() {
        let complete = complete();
        let hint = |line: &str| complete.syntax(line).unwrap_or_default();
        assert_eq!(hint("set"), " key [key ...] [EX seconds | KEEPTTL]");
        assert_eq!(hint("SET "), "key [key ...] [EX seconds | KEEPTTL]");
        assert_eq!(hint("SET a"), " [key ...] [EX seconds | KEEPTTL]");
        assert_eq!(hint("SET a ex 5 "), "[key ...]");
        assert_eq!([hint("nosuch a"), hint("")], ["", ""]);
    }

    #[test]
    fn completed_keys_are_quoted_when_necessary() {
        let key = |bytes: &[u8]| quote_key(Reply::Bulk(bytes.to_vec())).unwrap();
        assert_eq!(
            [key(b"user:1"), key(b"a b"), key(b"\xff"), key(b"")],
            ["user:1", "\"a b\"", "\"\\xff\"", "\"\""]
        );
    }
}
