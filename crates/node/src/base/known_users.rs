//! A node's cached copy of the user accounts.

use kvorum_catalog::users::Users;
use kvorum_control::Control;
use parking_lot::{Mutex, RwLock};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use tokio::sync::watch;

/// The users that a node knows.
pub(crate) struct UserCache {
    pub(crate) known: RwLock<Arc<Users>>,
    /// Held while the users are being changed.
    pub(crate) changing: Mutex<()>,
    /// The version of the user accounts that is persisted in the store.
    pub(crate) stored: AtomicU64,
    /// Notifies waiters when the user accounts change on a node without a cluster.
    pub(crate) changed: watch::Sender<u64>,
    /// Set on a node of a cluster, whose map has the users.
    pub(crate) control: OnceLock<Control>,
}

impl UserCache {
    /// Creates the cache from the users in the store.
    pub(crate) fn new(users: Users) -> UserCache {
        UserCache {
            stored: AtomicU64::new(users.version),
            changed: watch::Sender::new(users.version),
            known: RwLock::new(Arc::new(users)),
            changing: Mutex::default(),
            control: OnceLock::new(),
        }
    }

    /// Makes the cluster map the source of users.
    pub(crate) fn follow(&self, control: Control) {
        let _ = self.control.set(control);
    }

    /// Returns the newest version of the user accounts that this node knows.
    pub(crate) fn newest(&self) -> Arc<Users> {
        let known = Arc::clone(&self.known.read());
        let Some(map) = self.control.get().map(Control::map) else { return known };
        // Never go back to an older version: after a restart, the cluster map may briefly have older user
        // accounts than the local store.
        if map.users.version <= known.version {
            return known;
        }
        let mut known = self.known.write();
        if map.users.version > known.version {
            *known = Arc::new(map.users.clone());
        }
        Arc::clone(&known)
    }

    /// Returns whether this version of the user accounts, or a newer one, is persisted in the store.
    pub(crate) fn is_stored(&self, version: u64) -> bool {
        self.stored.load(Relaxed) >= version
    }
}
