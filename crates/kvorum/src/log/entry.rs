//! A log event, split into human-readable text and structured fields.

use std::fmt::{Debug, Write as _};
use tracing::field::{Field, Visit};
use tracing::{Event, Level};

/// Texts longer than this many bytes are truncated.
pub(crate) const TEXT_BYTES_MAX: usize = 4 << 10;

/// Longer structured fields are truncated. They hold only names and ids.
const FACT_BYTES_MAX: usize = 256;

/// The names of the log fields that get their own keys in JSON lines. If an event has a name, its message
/// already mentions their values.
const FACTS: [&str; 4] = ["namespace", "shard", "peer", TRACE];

const TRACE: &str = "trace_id";

/// A log event, without its timestamp.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Entry {
    pub(crate) level: Level,
    /// The machine-readable event name; empty if there is none.
    pub(crate) event: String,
    /// The message, followed by the fields that are not structured.
    pub(crate) text: String,
    /// The structured fields, named as in [`FACTS`].
    pub(crate) facts: Vec<(&'static str, String)>,
    /// The number of similar events that were suppressed.
    pub(crate) more: u64,
    /// Whether the event is written to standard error, and not only kept for the console.
    pub(crate) is_written: bool,
}

impl Entry {
    /// Creates an event that does not come from a tracing call.
    pub(crate) fn new(level: Level, event: &str, text: impl Into<String>) -> Entry {
        let text = cut(text.into(), TEXT_BYTES_MAX);
        Entry { level, event: event.to_owned(), text, facts: Vec::new(), more: 0, is_written: true }
    }

    /// Converts a tracing event, prefixing its text with the enclosing `spans`.
    pub(crate) fn of(event: &Event<'_>, spans: &str) -> Entry {
        let mut fields = Fields::default();
        event.record(&mut fields);
        let text = format!("{spans}{}{}", fields.message, fields.others);

        let mut entry = Entry::new(*event.metadata().level(), &fields.event, text.trim_start());
        entry.facts = fields.facts;
        entry
    }

    /// Returns the text, with the number of suppressed similar events if there were any.
    pub(crate) fn whole_text(&self) -> String {
        match self.more {
            0 => self.text.clone(),
            more => {
                format!("{} ({more} more like this in {} s)", self.text, super::repeats::WINDOW.as_secs())
            }
        }
    }

    /// Returns the structured fields that a text line shows after the message.
    pub(crate) fn shown_facts(&self) -> impl Iterator<Item = &(&'static str, String)> {
        self.facts.iter().filter(|(name, _)| self.event.is_empty() || *name == TRACE)
    }
}

/// The fields of an event or a span.
#[derive(Default)]
pub(crate) struct Fields {
    message: String,
    event: String,
    /// The log fields that have no JSON key of their own, each formatted as ` name=value`.
    pub(crate) others: String,
    facts: Vec<(&'static str, String)>,
}

impl Fields {
    /// Files one field of a log event as its message, its name, a structured field, or else as ` name=value` text, in
    /// which the value appears as `shown`.
    fn note(&mut self, field: &Field, value: String, shown: &dyn Debug) {
        match field.name() {
            "message" => self.message = value,
            "event" => self.event = value,
            // Drop the source location that the `log` crate adds to a library's events.
            name if name.starts_with("log.") => {}
            name if FACTS.contains(&name) && value.is_empty() => {}
            name if FACTS.contains(&name) => self.facts.push((name, cut(value, FACT_BYTES_MAX))),
            name => _ = write!(self.others, " {name}={shown:?}"),
        }
    }
}

impl Visit for Fields {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.note(field, value.to_owned(), &value);
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.note(field, format!("{value:?}"), value);
    }
}

/// Truncates a text that is longer than `bytes_max`.
fn cut(mut text: String, bytes_max: usize) -> String {
    if text.len() > bytes_max {
        text.truncate(text.floor_char_boundary(bytes_max));
        text.push_str(" …");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_texts_are_cut_between_characters() {
        let entry = Entry::new(Level::INFO, "", "é".repeat(TEXT_BYTES_MAX));
        assert_eq!(entry.text.len(), TEXT_BYTES_MAX + " …".len());
        let entry = Entry::new(Level::INFO, "", format!("x{}", "é".repeat(TEXT_BYTES_MAX)));
        assert_eq!(entry.text.len(), TEXT_BYTES_MAX - 1 + " …".len());
    }
}
