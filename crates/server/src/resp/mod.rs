//! The Redis protocol: bytes to commands, replies to bytes, and the connection between them.

mod blocking;
mod blocks;
mod caller;
mod connection;
mod inline;
mod input;
mod long_replies;
mod measuring;
mod observed;
mod output;
pub(crate) mod parser;
mod past_reads;
mod pipeline;
mod refusals;
mod repeated_pops;
mod reserving;
mod snapshot;
mod stream_reads;
mod strings;
mod subscriber;
mod wire;
pub(crate) mod writer;

pub(crate) use connection::serve;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use parser::{Batch, Limits, Parser, ProtocolError, Span};
