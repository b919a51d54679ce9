//! Client-facing protocols: RESP, HTTP and metrics.
//!
//! [`Server::bind`] binds the addresses; [`Bound::run`] serves a [`Node`](kvorum_node::Node) on them until it
//! is stopped. A few worker threads, each with a tokio current-thread runtime, share the connections: a
//! command is read, parsed, executed and replied to on one thread.
#![forbid(unsafe_code)]
#![warn(clippy::indexing_slicing)]

mod acl;
mod audit;
mod auto_idempotency;
mod clients;
mod configuration;
mod copies;
mod cores;
mod counters;
mod endpoint;
mod expected;
mod expiry;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
mod history;
mod hot_keys;
mod http;
mod info;
mod latency;
mod listener;
mod local;
mod log_level;
mod log_lines;
mod logins;
mod mailbox;
mod memory;
mod metrics;
mod monitors;
mod pause;
mod pop_guard;
mod put_back;
mod reading;
mod report;
mod request_ids;
mod resp;
mod session;
mod settings;
mod shared;
mod slow_log;
mod socket;
mod stream;
mod tally;
mod threads;
mod time;
mod tls;
mod tokens;
mod wait_queues;
mod waiter;

mod worker;

pub use audit::{AuditReopen, AuditTarget};
pub use listener::{BindError, Bound, ServeError, Server};
pub use log_level::LogLevel;
pub use log_lines::{LogLine, LogLines};
pub use settings::{ConsoleAccess, ServerSettings};
pub use shared::{LiveSettings, ShutdownHandle};
pub use tls::{ClientTls, TlsSettings};
