//! User accounts. A node without a cluster keeps them in its store. In a cluster they are in the cluster map,
//! and each node copies them to its store, so that they are available right after a restart and included in
//! backups. The server interprets their rules.

use crate::execute::ScriptGuard;
use crate::local_store::LocalStore;
use crate::node::Node;
use kvorum_catalog::tasks::blocking;
use kvorum_catalog::users::{Users, UsersChange};
use kvorum_catalog::{Error, Result};
use kvorum_control::{Control, ControlError};
use kvorum_engine::{Batch, Durability};
use kvorum_model::ErrorReply;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// How long a change waits to appear in this node's copy of the cluster map.
const FOLLOW_WITHIN: Duration = Duration::from_secs(2);

impl Node {
    /// The newest users that this node knows.
    pub fn users(&self) -> Arc<Users> {
        self.inner.users.newest()
    }

    /// Returns whether the node knows the users of its cluster. Until it does, permissions cannot be checked.
    pub fn knows_users(&self) -> bool {
        let users = &self.inner.users;
        users.control.get().is_none_or(|control| control.map().is_founded() || users.is_stored(1))
    }

    /// Returns whether changes to users reach this node: it has no cluster, or it reaches a majority.
    pub fn reaches_majority(&self) -> bool {
        self.inner
            .users
            .control
            .get()
            .is_none_or(|control| control.reaches_majority() && !control.is_diverged())
    }

    /// Sets the compiler for the access rules that accompany scripts. Without one, such scripts are refused.
    /// Only the first call has an effect.
    pub fn guard_scripts(
        &self,
        compile: impl Fn(&[u8], &str) -> Result<Arc<dyn ScriptGuard>, ErrorReply> + Send + Sync + 'static,
    ) {
        self.inner.scripts.guards.compile_with(Arc::clone(&self.inner.namespaces), compile);
    }

    /// Waits until the node knows users of another version than this one.
    pub async fn users_after(&self, version: u64) -> Arc<Users> {
        let known = &self.inner.users;
        let mut alone = known.changed.subscribe();
        let mut maps = known.control.get().map(Control::changes);
        loop {
            alone.borrow_and_update();
            if let Some(maps) = &mut maps {
                maps.borrow_and_update();
            }
            let users = known.newest();
            if users.version != version {
                return users;
            }
            let ended = match &mut maps {
                Some(maps) => maps.changed().await.is_err(),
                None => alone.changed().await.is_err(),
            };
            if ended {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Changes the users durably. In a cluster the other nodes follow within a second. Returns whether the
    /// change was applied, which requires that it was based on the current users.
    pub async fn change_users(&self, change: UsersChange) -> Result<bool> {
        let Some(control) = self.inner.users.control.get() else {
            let node = self.clone();
            return blocking(move || node.inner.local.change_users(&change)).await;
        };
        let seen = change.seen;
        let (is_made, version) = match control.change_users(change).await {
            Ok(Some(version)) => (true, version),
            // The caller tries again, which helps only once this node has newer users.
            Ok(None) => (false, seen + 1),
            Err(ControlError::Refused(text)) => return Err(Error::Invalid(text)),
            Err(ControlError::Unknown(text)) => return Err(Error::Unknown(text)),
        };
        let mut maps = control.changes();
        let follow = maps.wait_for(|map| map.users.version >= version);
        // The outcome stands, whether or not this node hears of it in time.
        let _ = tokio::time::timeout(FOLLOW_WITHIN, follow).await;
        Ok(is_made)
    }
}

impl LocalStore {
    /// Changes the users of a node without a cluster. Blocks.
    fn change_users(&self, change: &UsersChange) -> Result<bool> {
        let _one = self.users.changing.lock();
        let mut users = Users::clone(&self.users.known.read());
        if !users.apply(change).map_err(Error::Invalid)? {
            return Ok(false);
        }
        self.store_users(&users)?;
        let version = users.version;
        *self.users.known.write() = Arc::new(users);
        self.users.changed.send_replace(version);
        Ok(true)
    }

    /// Copies the users of the cluster's map to the store, if they are not there yet. Blocks.
    pub(crate) fn follow_users(&self, map: &Users) -> Result<()> {
        if self.users.is_stored(map.version) { Ok(()) } else { self.store_users(map) }
    }

    fn store_users(&self, users: &Users) -> Result<()> {
        let mut batch = Batch::new();
        self.system.put_users(&mut batch, users);
        self.write_patiently(&batch, Durability::Synced)?.wait()?;
        self.users.stored.fetch_max(users.version, Relaxed);
        Ok(())
    }
}
