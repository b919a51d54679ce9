//! The record of a run.

use std::fmt::{Arguments, Write};
use std::time::Duration;
use xxhash_rust::xxh3::Xxh3;

/// Readable lines about a run, and a digest that also covers every turn and every packet.
#[derive(Default)]
pub struct Trace {
    text: String,
    digest: Xxh3,
    turns: u64,
}

impl Trace {
    pub(crate) fn line(&mut self, at: Duration, source: &str, message: Arguments<'_>) {
        let start = self.text.len();
        // Writing to a string cannot fail.
        let _ = writeln!(self.text, "{:10.6} {source:<12} {message}", at.as_secs_f64());
        self.digest.update(&self.text.as_bytes()[start..]);
    }

    pub(crate) fn turn(&mut self, process: u32, end: Duration) {
        self.turns += 1;
        self.digest.update(&process.to_le_bytes());
        self.digest.update(&end.as_nanos().to_le_bytes());
    }

    pub(crate) fn data(&mut self, bytes: &[u8]) {
        self.digest.update(bytes);
    }

    /// Returns the lines. Each has the time in seconds, its source and a message.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns a number that differs between runs that differ in any way.
    pub fn digest(&self) -> u64 {
        self.digest.digest()
    }

    /// Returns the number of turns that the processes have had.
    pub fn turns(&self) -> u64 {
        self.turns
    }
}
