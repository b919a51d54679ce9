//! Integration tests of scripting, in one binary with a module for each subject.

#![expect(clippy::unwrap_used, reason = "a helper of tests may fail as a test does")]

mod compare;
mod corrections;
mod functions;
mod guards;
mod host;
mod language;
mod random;
mod snippets;
