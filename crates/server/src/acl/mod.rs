//! Access control: every command and every HTTP request passes through here.
//!
//! The node keeps the users' rules as text. They are compiled when they change; connections keep the compiled [`Rights`] of their user and renew
//! them when the generation of the settings has changed, which they read once per input buffer.

mod commands;
pub(crate) mod file;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzz;
mod key_access;
mod log;
mod patterns;
mod quick_check;
mod renewal;
mod rights;
mod script;
mod selector;
pub(crate) mod staleness;
mod table;
mod user;

#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use fuzz::rules as fuzz_rules;
pub(crate) use log::{AclLog, ENTRIES_MAX, Event};
pub(crate) use renewal::{change, follow, load, prepare};
pub(crate) use rights::{Below, Denied, Namespace, Rights};
pub(crate) use script::guard_of;
pub(crate) use table::UserTable;
pub(crate) use user::{DEFAULT, User, has_short_password, is_name, merged, same};

use crate::settings::ServerSettings;
use kvorum_model::{CommandSpec, ErrorReply, Flags};
use parking_lot::RwLock;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// The error for a user that is refused.
pub(crate) const STALE_USERS: &str = "CLUSTERDOWN this node cannot reach a majority of its cluster, so it does not know whether this user still has access";

/// The users of a server and the log of their denied requests.
#[derive(Default)]
pub(crate) struct Acl {
    table: RwLock<Arc<UserTable>>,
    pub(crate) log: AclLog,
    /// Set while the users are still to be read from `users_file`: no client may do anything until then.
    is_awaited: AtomicBool,
    /// Set while the node has been cut off from its cluster for too long to trust its users.
    is_stale: AtomicBool,
}

impl Acl {
    /// Returns the current users.
    pub(crate) fn table(&self) -> Arc<UserTable> {
        Arc::clone(&self.table.read())
    }

    /// Whether this user is refused because the node may have missed a change to it.
    pub(crate) fn is_stale(&self, user: &[u8]) -> bool {
        self.is_stale.load(Relaxed) && user != DEFAULT
    }

    /// Whether the users are still to be read from a file.
    pub(crate) fn is_awaited(&self) -> bool {
        self.is_awaited.load(Relaxed)
    }
}

/// Refuses `DEBUG` unless the settings allow it.
pub(crate) fn check_debug(settings: &ServerSettings, spec: &CommandSpec) -> Result<(), ErrorReply> {
    if spec.flags.has(Flags::ADMIN) && spec.name.starts_with("debug|") && !settings.debug_commands {
        return Err(ErrorReply::new(
            "ERR DEBUG command not allowed. Start the server with `--debug-commands yes` to allow it.",
        ));
    }
    Ok(())
}
