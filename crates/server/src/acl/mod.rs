//! Access control: every command and every HTTP request passes through here.
//!
//! The node keeps the users' rules as text. They are compiled when they change; connections keep the compiled
//! [`Rights`] of their user and renew them when the generation of the settings has changed, which they read
//! once per input buffer.

mod absent_commands;
pub(crate) mod audit;
mod audit_change;
mod commands;
pub(crate) mod configured;
pub(crate) mod file;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzz;
mod identity;
mod key_access;
pub(crate) mod limits;
mod log;
pub(crate) mod logins;
mod namespaces;
mod origin;
mod patterns;
mod quick_check;
mod rights;
mod script;
mod selector;
mod spaces;
mod table;
pub(crate) mod tokens;
pub(crate) mod trust;
mod user;
mod visibility;

#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use fuzz::rules as fuzz_rules;
pub(crate) use identity::Identity;
pub(crate) use log::{AclLog, ENTRIES_MAX, Event};
pub(crate) use rights::{Denied, Namespace, Rights};
pub(crate) use script::script_guard;
pub(crate) use table::UserTable;
pub(crate) use user::{
    DEFAULT, User, constant_time_eq, has_short_password, hash, is_valid_user_name, merge_selectors,
};
pub(crate) use visibility::KeyVisibility;

use crate::settings::ServerSettings;
use kvorum_model::{CommandSpec, ErrorReply, Flags};
use parking_lot::{Mutex, RwLock};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// The error for a user that is refused because the node is cut off from its cluster and may have missed a
/// change to that user.
pub(crate) const STALE_USERS: &str = "CLUSTERDOWN this node cannot reach a majority of its cluster, so it does not know whether this user still has access";

/// The users of a server and the log of their denied requests.
#[derive(Default)]
pub(crate) struct Acl {
    pub(crate) table: RwLock<Arc<UserTable>>,
    /// Held while a new table is applied to the connections. A connection that has changed users relies on
    /// that being finished, whichever thread noticed the change first.
    pub(crate) reloading: Mutex<()>,
    /// The credentials that this node has last read from its settings, if it knows them.
    pub(crate) record: Mutex<Option<configured::Record>>,
    /// Held from reading or writing the users file until the record agrees with it.
    pub(crate) configuring: tokio::sync::Mutex<()>,
    /// Notified when the record has changed.
    pub(crate) reconfigured: tokio::sync::Notify,
    /// Whether `CONFIG REWRITE` has written the users since the start.
    pub(crate) has_rewritten_users: AtomicBool,
    pub(crate) log: AclLog,
    pub(crate) usages: limits::Usages,
    /// Set while the credentials with which the node has started are still to be applied. No client may do anything
    /// until then.
    pub(crate) is_awaited: AtomicBool,
    /// Set while the node has been cut off from its cluster for too long to trust its copy of the ACL users.
    pub(crate) is_stale: AtomicBool,
    pub(crate) trust: trust::Trust,
}

impl Acl {
    /// Returns the current users.
    pub(crate) fn table(&self) -> Arc<UserTable> {
        Arc::clone(&self.table.read())
    }

    /// Returns whether this ACL user is refused because the node is cut off from its cluster and may have
    /// missed a change to the user. The user `default` is never refused.
    pub(crate) fn is_stale(&self, user: &[u8]) -> bool {
        self.is_stale.load(Relaxed) && user != DEFAULT
    }

    /// Returns whether the credentials with which the node has started are still to be applied.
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
