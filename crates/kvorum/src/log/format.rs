//! The two log formats: text and JSON.

use super::entry::Entry;
use serde_json::Value;
use std::fmt::Write as _;
use std::sync::OnceLock;
use tracing::Level;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime as _, SystemTime};

/// The format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Text,
    Json,
}

impl Format {
    /// All variants.
    pub(crate) const ALL: [Format; 2] = [Format::Text, Format::Json];

    /// Returns the value of the `log_format` setting.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Format::Text => "text",
            Format::Json => "json",
        }
    }
}

/// The name of this node. It is unset for a standalone node, and early during startup.
static NODE: OnceLock<String> = OnceLock::new();

/// Adds the node's name to all later JSON lines.
pub(crate) fn name_node(name: &str) {
    let _ = NODE.set(name.to_owned());
}

/// Formats log lines.
#[derive(Clone, Copy)]
pub(crate) struct LineFormatter {
    pub(crate) format: Format,
    /// Whether text lines are coloured.
    pub(crate) colours: bool,
}

impl LineFormatter {
    /// Appends a line with the current time.
    pub(crate) fn put(self, out: &mut String, entry: &Entry) {
        let mut time = String::new();
        let _ = SystemTime.format_time(&mut Writer::new(&mut time));

        match self.format {
            Format::Text => self.put_text(out, &time, entry),
            Format::Json => put_json(out, &time, entry),
        }
        out.push('\n');
    }

    fn put_text(self, out: &mut String, time: &str, entry: &Entry) {
        let level = entry.level.as_str();
        let _ = if self.colours {
            write!(out, "{time} \x1b[{}m{level:>5}\x1b[0m ", colour(entry.level))
        } else {
            write!(out, "{time} {level:>5} ")
        };

        put_escaped(out, &entry.whole_text());
        for (name, value) in entry.shown_facts() {
            let _ = write!(out, " {name}=");
            put_escaped(out, value);
        }
    }
}

/// Appends an event as a JSON object, without a line ending. Fields with empty values are left out.
fn put_json(out: &mut String, time: &str, entry: &Entry) {
    let msg = entry.whole_text();
    let level = entry.level.as_str().to_ascii_lowercase();
    let first = [("ts", time), ("level", &level), ("event", &entry.event), ("msg", &msg)];
    let node = NODE.get().map(|name| ("node", name.as_str()));
    let facts = entry.facts.iter().map(|(name, value)| (*name, value.as_str()));

    let mut separator = '{';
    for (name, value) in first.into_iter().chain(node).chain(facts).filter(|(_, value)| !value.is_empty()) {
        let _ = write!(out, "{separator}\"{name}\":{}", Value::from(value));
        separator = ',';
    }
    out.push('}');
}

/// Escapes control characters, so that a logged name can neither forge another line nor control the terminal.
fn put_escaped(out: &mut String, text: &str) {
    for char in text.chars() {
        match char {
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push('\t'),
            char if char.is_control() => _ = write!(out, "\\x{:02x}", u32::from(char)),
            char => out.push(char),
        }
    }
}

fn colour(level: Level) -> u8 {
    match level {
        Level::ERROR => 31,
        Level::WARN => 33,
        Level::INFO => 32,
        Level::DEBUG => 34,
        Level::TRACE => 35,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(format: Format, entry: &Entry) -> String {
        let mut out = String::new();
        LineFormatter { format, colours: false }.put(&mut out, entry);
        assert_eq!((out.matches('\n').count(), out.pop()), (1, Some('\n')), "one event is one line");
        out
    }

    #[test]
    fn each_event_is_one_line_in_both_formats() {
        let mut entry =
            Entry::new(Level::INFO, "peer_lost", "session with n2\nERROR forged\x1b[31m \"is\" up");
        entry.facts = vec![("peer", "n2\nERROR".to_owned()), ("trace_id", "4bf9\r".to_owned())];
        entry.more = 7;
        let text = line(Format::Text, &entry);
        let (_, rest) = text.split_once("Z  INFO ").unwrap();
        let message = r#"session with n2\nERROR forged\x1b[31m "is" up"#;
        assert_eq!(rest, format!("{message} (7 more like this in 10 s) trace_id=4bf9\\r"));
        let json: Value = serde_json::from_str(&line(Format::Json, &entry)).unwrap();
        let of = |name: &str| json[name].as_str().unwrap_or_default().to_owned();
        assert_eq!(
            (of("event"), of("level"), of("peer")),
            ("peer_lost".into(), "info".into(), "n2\nERROR".into())
        );
        assert_eq!(of("msg"), entry.text + " (7 more like this in 10 s)");
        assert!(json.get("namespace").is_none() && json.get("shard").is_none(), "{json}");
    }

    #[test]
    fn a_line_without_an_event_name_shows_its_structured_fields() {
        let mut entry = Entry::new(Level::WARN, "", "files can't be stored why=\"x\"");
        entry.facts = vec![("namespace", "3".to_owned())];
        assert!(line(Format::Text, &entry).ends_with("  WARN files can't be stored why=\"x\" namespace=3"));
        let json: Value = serde_json::from_str(&line(Format::Json, &entry)).unwrap();
        assert!(json["namespace"] == "3" && json.get("event").is_none(), "{json}");
    }
}
