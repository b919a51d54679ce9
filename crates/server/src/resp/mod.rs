//! The Redis protocol: bytes to commands, replies to bytes, and the connection between them.

mod blocking;
mod connection;
mod inline;
mod input;
mod listing;
mod long_replies;
mod measuring;
mod observed;
mod output;
mod parser;
mod pipeline;
mod repeats;
mod reserving;
mod stream_reads;
mod strings;
mod subscriber;
mod wire;
mod writer;

pub(crate) use connection::serve;
pub(crate) use parser::integer;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use parser::{Batch, Limits, Parser, ProtocolError, Span};
pub(crate) use repeats::is_repeated;
pub(crate) use writer::Protocol;
