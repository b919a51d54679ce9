//! Client-facing protocols: RESP, HTTP and metrics.
//!
//! [`Server::bind`] binds the addresses; [`Bound::run`] serves a [`Node`](kvorum_node::Node) on them until it
//! is stopped. A few worker threads, each with a tokio current-thread runtime, share the connections: a
//! command is read, parsed, executed and replied to on one thread.
#![forbid(unsafe_code)]
#![warn(clippy::indexing_slicing)]

mod acl;
mod base;
mod blocking;
mod clients;
mod execute;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
mod http;
mod listen;
mod memory;
mod net;
mod observe;
mod resp;
mod sentinel;
mod session;
mod settings;
mod shared;
mod status;

pub use acl::audit::{AUDIT_CHANGE, AuditReopen, AuditTarget};
pub use acl::file::{check_users_file, check_users_of_redis};
pub use base::process::{host_name, machine_bytes, resident_bytes};
pub use base::save_rules::SaveRules;
pub use base::snapshots::{SaveAtStop, Snapshots};
pub use clients::credentials::check_password_of_redis;
pub use kvorum_standby::{Credentials, Login};
pub use listen::listener::{BindError, Bound, ServeError, Server};
pub use net::tls::{ClientTls, TlsSettings};
pub use observe::log_level::LogLevel;
pub use observe::log_lines::{LogLine, LogLines};
pub use settings::{ChangedConfiguration, ConsoleAccess, ServerSettings};
pub use shared::{LiveSettings, ShutdownHandle};
pub use status::info::REDIS_VERSION;
pub use status::initial::InitialConfiguration;
