//! The most recent lines of the program's log, kept so that an operator can read them without access to the
//! machine. The program that embeds the server adds them.

use crate::observe::log_level::LogLevel;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// The memory limit for all retained lines, in bytes.
pub(crate) const LOG_BYTES_MAX: u64 = 128 << 10;

/// The estimated overhead of a line in addition to its strings, in bytes.
const LINE_BYTES: usize = 192;

/// A line of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogLine {
    /// The severity.
    pub level: LogLevel,
    /// A stable, machine-readable event name, or empty if there is none.
    pub event: String,
    /// The message.
    pub text: String,
    /// Structured fields, as pairs of name and value.
    pub facts: Vec<(&'static str, String)>,
}

impl LogLine {
    fn bytes(&self) -> usize {
        let facts: usize = self.facts.iter().map(|(_, value)| value.len() + LINE_BYTES / 4).sum();
        LINE_BYTES + self.event.len() + self.text.len() + facts
    }
}

/// A buffer of recent log lines that evicts the oldest first. Clones share the buffer.
#[derive(Debug, Clone, Default)]
pub struct LogLines(Arc<Mutex<LogBuffer>>);

#[derive(Debug, Default)]
struct LogBuffer {
    /// The lines, each with its Unix timestamp.
    lines: VecDeque<(Duration, LogLine)>,
    bytes: usize,
}

impl LogLines {
    /// Adds a line, stamped with the current time.
    pub fn add(&self, line: LogLine) {
        let mut buffer = self.0.lock();
        buffer.bytes += line.bytes();
        buffer.lines.push_back((crate::base::time::since_epoch(), line));

        while buffer.bytes as u64 > LOG_BYTES_MAX
            && let Some((_, oldest)) = buffer.lines.pop_front()
        {
            buffer.bytes -= oldest.bytes();
        }
    }

    /// Returns up to `lines_max` lines, newest first.
    pub(crate) fn newest(&self, lines_max: usize) -> Vec<(Duration, LogLine)> {
        self.0.lock().lines.iter().rev().take(lines_max).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_lines_are_evicted_at_the_memory_limit() {
        let log = LogLines::default();
        let line = |number: usize, bytes| LogLine {
            level: LogLevel::Info,
            event: number.to_string(),
            text: "x".repeat(bytes),
            facts: vec![("peer", "n2".to_owned())],
        };
        (0..10_000).for_each(|number| log.add(line(number, 100)));
        let all = log.newest(usize::MAX);
        assert!(
            (300..500).contains(&all.len()) && log.0.lock().bytes as u64 <= LOG_BYTES_MAX,
            "{}",
            all.len()
        );
        assert_eq!((all[0].1.event.as_str(), all[1].1.event.as_str()), ("9999", "9998"));
        log.add(line(0, LOG_BYTES_MAX as usize));
        assert_eq!(
            (log.newest(9).len(), log.0.lock().bytes),
            (0, 0),
            "one that is too long for all takes nothing"
        );
    }
}
