//! The clients of the simulated nodes.

mod client;
pub(crate) mod http;
pub(crate) mod resp;

pub(crate) use client::{Client, RUN_LENGTH, run_of_sets, transaction};

/// Returns a command whose words are the displayed arguments.
macro_rules! words {
    ($($word:expr),* $(,)?) => { vec![$($word.to_string()),*] };
}
pub(crate) use words;
