//! Search over hashes and JSON documents, without I/O.
//!
//! A [`Schema`] says which keys are documents, and which of their fields can be searched. A [`Document`] has the
//! values of those fields. The result of a [`Search`] is defined by evaluating its query on every document. A
//! [`Source`] supplies the documents, and may leave out those that a [`Plan`] rules out. Each replica group produces a
//! [`Part`], and the parts are merged into the reply.
#![forbid(unsafe_code)]

mod arguments;
mod document;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
mod info;
mod matching;
mod meter;
mod page;
mod part;
mod plan;
mod query;
mod ranking;
mod reply;
mod request;
mod returned;
mod run;
mod schema;
mod terms;
#[cfg(test)]
mod tests;
mod text;
mod vector;

pub use document::{Content, Document, TooLarge};
pub use info::describe;
pub use meter::{Meter, timed_out};
pub use page::Outline;
pub use part::{Part, Statistics, Totals};
pub use plan::{Plan, TermRange};
pub use request::{Search, TIMEOUT_MAX_MS};
pub use run::{Source, VisitDocument, find, statistics, totals};
pub use schema::{KEY_BYTES_MAX, KeyType, Schema};
pub use terms::{INDEX_FORMAT, term_length};

use kvorum_model::ErrorReply;

type Result<T, E = ErrorReply> = std::result::Result<T, E>;
