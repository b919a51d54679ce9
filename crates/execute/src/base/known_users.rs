//! A node's cached copy of the user accounts.

use crate::local_store::LocalStore;
use kvorum_catalog::users::{Users, UsersChange};
use kvorum_catalog::{Error, Result};
use kvorum_engine::{Batch, Durability};
use parking_lot::{Mutex, RwLock};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use tokio::sync::watch;

/// The users that a node knows.
pub struct UserCache {
    known: RwLock<Arc<Users>>,
    /// Held while the users are being changed.
    changing: Mutex<()>,
    /// The version of the user accounts that is persisted in the store.
    stored: AtomicU64,
    /// Notifies waiters when the user accounts change on a node without a cluster.
    pub changed: watch::Sender<u64>,
}

impl UserCache {
    /// Creates the cache from the users in the store.
    pub(crate) fn new(users: Users) -> UserCache {
        UserCache {
            stored: AtomicU64::new(users.version),
            changed: watch::Sender::new(users.version),
            known: RwLock::new(Arc::new(users)),
            changing: Mutex::default(),
        }
    }

    /// Returns the newest version of the user accounts that this node knows. `agreed` are those of the cluster map. If
    /// they are newer than the cached ones, they replace them.
    pub fn newest(&self, agreed: Option<&Users>) -> Arc<Users> {
        let known = Arc::clone(&self.known.read());
        let Some(agreed) = agreed else { return known };
        // Never go back to an older version: after a restart, the cluster map may briefly have older user
        // accounts than the local store.
        if agreed.version <= known.version {
            return known;
        }

        let mut known = self.known.write();
        // Another thread may have replaced the accounts between the two locks.
        if agreed.version > known.version {
            *known = Arc::new(agreed.clone());
        }
        Arc::clone(&known)
    }
}

impl LocalStore {
    /// Changes the users of a node without a cluster, and returns whether anything has changed. Blocks.
    pub fn change_users(&self, change: &UsersChange) -> Result<bool> {
        let _changing = self.users.changing.lock();
        let mut users = Users::clone(&self.users.known.read());
        let has_changed = users.apply(change).map_err(Error::Invalid)?;
        if !has_changed {
            return Ok(false);
        }

        // The change is durable before connections see it.
        self.store_users(&users)?;
        let version = users.version;
        *self.users.known.write() = Arc::new(users);
        self.users.changed.send_replace(version);
        Ok(true)
    }

    /// Copies the users of the cluster's map to the store, if they are not there yet. Blocks.
    pub fn follow_users(&self, map: &Users) -> Result<()> {
        if self.users.stored.load(Relaxed) >= map.version { Ok(()) } else { self.store_users(map) }
    }

    fn store_users(&self, users: &Users) -> Result<()> {
        let mut batch = Batch::new();
        self.system.put_users(&mut batch, users);
        self.write_with_retry(&batch, Durability::Synced)?.wait()?;
        self.users.stored.fetch_max(users.version, Relaxed);
        Ok(())
    }
}
