//! Formats replies as redis-cli does on a terminal, as it does for a pipe, or as JSON.

use base64::Engine as _;
use kvorum_transfer::reply::Reply;
use kvorum_transfer::words::quote;
use serde_json::{Value, json};

/// Integers beyond this are inexact in JavaScript.
const EXACT_MAX: u64 = 1 << 53;

/// The output format of replies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OutputFormat {
    /// Replies are shown with their types and with quoted strings, as redis-cli shows them on a terminal.
    Typed,
    /// Replies are written as raw bytes, as redis-cli writes them to a pipe.
    Raw,
    /// One line of JSON for each reply.
    Json,
    /// Like `Json`, but maps are objects, as redis-cli prints them.
    JsonObjects,
    /// One line of comma-separated values for each reply, quoted as by redis-cli.
    Csv,
}

/// Formats a reply, including the final line ending. `words` is its command: the reply to one such as `INFO` is a text with
/// its own line endings, which the typed and the raw format show without quotes or a further line ending.
pub(crate) fn show(reply: &Reply, words: &[Vec<u8>], form: OutputFormat) -> Vec<u8> {
    let mut text = Vec::new();
    match form {
        OutputFormat::Json => text = (json(reply).to_string() + "\n").into_bytes(),
        OutputFormat::JsonObjects => text = (json_with_objects(reply) + "\n").into_bytes(),
        OutputFormat::Csv => text = [csv(reply), vec![b'\n']].concat(),
        OutputFormat::Typed if is_text_report(words) => match reply {
            Reply::Bulk(page) | Reply::Verbatim(page) => plain(page, &mut text),
            other => typed(other, "", &mut text),
        },
        OutputFormat::Typed => typed(reply, "", &mut text),
        OutputFormat::Raw => {
            raw(reply, &mut text);
            if !is_text_report(words) {
                text.push(b'\n');
            }
        }
    }
    text
}

/// Returns whether the reply to a command is human-readable text with its own line endings.
fn is_text_report(words: &[Vec<u8>]) -> bool {
    let word = |index: usize| {
        words.get(index).map(|word| String::from_utf8_lossy(word).to_ascii_lowercase()).unwrap_or_default()
    };
    matches!(
        (word(0).as_str(), word(1).as_str(), words.len()),
        ("info" | "lolwut", ..)
            | ("memory", "malloc-stats" | "doctor", _)
            | ("client", "list" | "info", _)
            | ("cluster", "nodes" | "info", 2)
            | ("latency", "graph", 3)
            | ("latency", "doctor", 2)
    )
}

/// Appends text, escaping control characters and invalid UTF-8.
fn plain(text: &[u8], to: &mut Vec<u8>) {
    let escape = |bytes: &[u8], to: &mut Vec<u8>| {
        for byte in bytes {
            to.extend(format!("\\x{byte:02x}").bytes());
        }
    };

    for part in text.utf8_chunks() {
        for letter in part.valid().chars() {
            let mut bytes = [0; 4];
            let bytes = letter.encode_utf8(&mut bytes).as_bytes();
            if letter.is_control() && !matches!(letter, '\n' | '\r' | '\t') {
                escape(bytes, to);
            } else {
                to.extend(bytes);
            }
        }
        escape(part.invalid(), to);
    }
}

/// Appends a reply with types and quotes. `indent` precedes each line but the first.
fn typed(reply: &Reply, indent: &str, to: &mut Vec<u8>) {
    match reply {
        Reply::Status(text) | Reply::Verbatim(text) => plain(text, to),
        Reply::Error(text) => {
            to.extend(b"(error) ");
            plain(text, to);
        }
        Reply::Integer(number) => to.extend(format!("(integer) {number}").bytes()),
        Reply::Double(number) => to.extend(format!("(double) {number}").bytes()),
        Reply::Boolean(truth) => to.extend(format!("({truth})").bytes()),
        Reply::Nil => to.extend(b"(nil)"),
        Reply::Bulk(bytes) => quote(bytes, to),
        Reply::Array(items) | Reply::Push(items) => return list(items, "(empty array)", ')', indent, to),
        Reply::Set(items) => return list(items, "(empty set)", '~', indent, to),
        Reply::Map(pairs) => return map(pairs, indent, to),
    }
    to.push(b'\n');
}

/// Appends the items of an array or set as redis-cli shows them: each after its number and `mark`, or the text `empty` if
/// there are none. `indent` precedes each line but the first.
fn list(items: &[Reply], empty: &str, mark: char, indent: &str, to: &mut Vec<u8>) {
    if items.is_empty() {
        to.extend(format!("{empty}\n").bytes());
    }

    let width = items.len().to_string().len();
    let deeper = format!("{indent}{}", " ".repeat(width + 2));
    for (index, item) in items.iter().enumerate() {
        to.extend(format!("{}{:>width$}{mark} ", if index == 0 { "" } else { indent }, index + 1).bytes());
        typed(item, &deeper, to);
    }
}

/// Appends the pairs of a map as redis-cli shows them, as in `1# key => value`. `indent` precedes each line but the
/// first.
fn map(pairs: &[(Reply, Reply)], indent: &str, to: &mut Vec<u8>) {
    if pairs.is_empty() {
        to.extend(b"(empty hash)\n");
    }

    let width = pairs.len().to_string().len();
    let deeper = format!("{indent}{}", " ".repeat(width + 2));
    for (index, (key, value)) in pairs.iter().enumerate() {
        to.extend(format!("{}{:>width$}# ", if index == 0 { "" } else { indent }, index + 1).bytes());
        typed(key, &deeper, to);
        // Remove the line ending after the key.
        to.pop();
        to.extend(b" => ");
        typed(value, &deeper, to);
    }
}

/// Appends a reply as redis-cli writes it to a pipe: without types or quotes, and with one item or pair on each line. Only
/// an error has a line ending of its own.
fn raw(reply: &Reply, to: &mut Vec<u8>) {
    match reply {
        Reply::Status(text) | Reply::Verbatim(text) | Reply::Bulk(text) => to.extend(text),
        Reply::Error(text) => {
            to.extend(text);
            to.push(b'\n');
        }
        Reply::Integer(number) => to.extend(number.to_string().bytes()),
        Reply::Double(number) => to.extend(number.bytes()),
        Reply::Boolean(truth) => to.extend(format!("({truth})").bytes()),
        Reply::Nil => {}
        Reply::Array(items) | Reply::Set(items) | Reply::Push(items) => {
            for (index, item) in items.iter().enumerate() {
                if index > 0 {
                    to.push(b'\n');
                }
                raw(item, to);
            }
        }
        Reply::Map(pairs) => {
            for (index, (key, value)) in pairs.iter().enumerate() {
                if index > 0 {
                    to.push(b'\n');
                }
                raw(key, to);
                to.push(b' ');
                raw(value, to);
            }
        }
    }
}

/// Formats a reply as comma-separated values with quoted strings, without a line ending. Nested replies are flattened.
fn csv(reply: &Reply) -> Vec<u8> {
    let mut to = Vec::new();
    match reply {
        Reply::Status(text) | Reply::Verbatim(text) | Reply::Bulk(text) => quote(text, &mut to),
        Reply::Error(text) => {
            to.extend(b"ERROR,");
            quote(text, &mut to);
        }
        Reply::Integer(_) | Reply::Double(_) => raw(reply, &mut to),
        Reply::Boolean(truth) => to.extend(truth.to_string().bytes()),
        Reply::Nil => to.extend(b"NULL"),
        Reply::Array(items) | Reply::Set(items) | Reply::Push(items) => {
            to = items.iter().map(csv).collect::<Vec<_>>().join(&b',');
        }
        Reply::Map(pairs) => {
            to = pairs.iter().flat_map(|(key, value)| [csv(key), csv(value)]).collect::<Vec<_>>().join(&b',');
        }
    }
    to
}

/// Returns the text of [`json()`], but with objects for maps. Their members keep their order.
fn json_with_objects(reply: &Reply) -> String {
    let member = |(key, value): &(Reply, Reply)| {
        let name = match json(key) {
            text @ Value::String(_) => text,
            other => Value::String(other.to_string()),
        };
        format!("{name}:{}", json_with_objects(value))
    };

    match reply {
        Reply::Map(pairs) => format!("{{{}}}", Vec::from_iter(pairs.iter().map(member)).join(",")),
        Reply::Array(items) | Reply::Set(items) | Reply::Push(items) => {
            format!("[{}]", Vec::from_iter(items.iter().map(json_with_objects)).join(","))
        }
        other => json(other).to_string(),
    }
}

/// Converts a reply to the JSON format of `POST /v1/ns/{namespace}/commands`.
fn json(reply: &Reply) -> Value {
    let text = |bytes: &[u8]| match std::str::from_utf8(bytes) {
        Ok(text) => Value::from(text),
        Err(_) => json!({ "base64": base64::engine::general_purpose::STANDARD.encode(bytes) }),
    };

    match reply {
        Reply::Status(bytes) | Reply::Verbatim(bytes) | Reply::Bulk(bytes) => text(bytes),
        Reply::Error(bytes) => json!({ "error": String::from_utf8_lossy(bytes) }),
        Reply::Integer(number) if number.unsigned_abs() <= EXACT_MAX => json!(number),
        Reply::Integer(number) => json!({ "integer": number.to_string() }),
        Reply::Double(number) => match number.parse::<f64>() {
            Ok(parsed) if parsed.is_finite() => json!(parsed),
            _ => json!(number),
        },
        Reply::Boolean(truth) => json!(truth),
        Reply::Nil => Value::Null,
        Reply::Array(items) | Reply::Set(items) | Reply::Push(items) => items.iter().map(json).collect(),
        Reply::Map(pairs) => pairs.iter().map(|(key, value)| json!([json(key), json(value)])).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(reply: &Reply, form: OutputFormat) -> String {
        String::from_utf8(show(reply, &[b"GET".to_vec()], form)).unwrap()
    }

    #[test]
    fn nested_replies_are_indented() {
        let bulk = |text: &str| Reply::Bulk(text.into());
        let inner = Reply::Array(vec![Reply::Integer(2), Reply::Array(vec![bulk("x")])]);
        let mut items = vec![inner, Reply::Array(vec![]), Reply::Nil];
        let wanted = "1) 1) (integer) 2\n   2) 1) \"x\"\n2) (empty array)\n3) (nil)\n";
        assert_eq!(text(&Reply::Array(items.clone()), OutputFormat::Typed), wanted);
        items.resize(10, Reply::Map(vec![(bulk("k"), Reply::Boolean(true))]));
        let shown = text(&Reply::Array(items), OutputFormat::Typed);
        assert!(shown.starts_with(" 1) 1) (integer) 2\n    2) 1) \"x\"\n 2) (empty array)\n"), "{shown}");
        assert!(shown.ends_with("10) 1# \"k\" => (true)\n"), "{shown}");
    }

    #[test]
    fn control_characters_in_replies_are_escaped() {
        let hostile = b"\x1b]0;title\x07\xc2\x9b2J".to_vec();
        let all = [
            Reply::Bulk(hostile.clone()),
            Reply::Status(hostile.clone()),
            Reply::Error(hostile.clone()),
            Reply::Verbatim(hostile),
        ];
        for reply in all {
            let shown = show(&reply, &[b"INFO".to_vec()], OutputFormat::Typed);
            let shown = [shown, show(&reply, &[b"GET".to_vec()], OutputFormat::Typed)].concat();
            assert!(
                shown.iter().all(|byte| *byte == b'\n' || (b' '..=b'~').contains(byte)),
                "{}",
                shown.escape_ascii()
            );
        }
    }

    #[test]
    fn json_output_matches_the_http_interface() {
        let all = Reply::Array(vec![
            Reply::Integer(i64::MAX),
            Reply::Bulk(vec![255]),
            Reply::Error(b"ERR no".to_vec()),
            Reply::Map(vec![(Reply::Bulk(b"k".to_vec()), Reply::Double("1.5".into()))]),
            Reply::Double("inf".into()),
            Reply::Nil,
        ]);
        let wanted = r#"[{"integer":"9223372036854775807"},{"base64":"/w=="},{"error":"ERR no"},[["k",1.5]],"inf",null]"#;
        assert_eq!(text(&all, OutputFormat::Json), format!("{wanted}\n"));
    }
}
