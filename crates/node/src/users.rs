//! The users of the server's clients. A node alone keeps them in its store; in a cluster they are in the map, and each node copies them to its store, so that it
//! has them at once after a start, and its backups contain them. What their rules mean is the server's matter.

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

/// How long a change waits for this node's own copy of the map, which has it then.
const FOLLOW_WITHIN: Duration = Duration::from_secs(2);

impl Node {
    /// The newest users that this node knows.
    pub fn users(&self) -> Arc<Users> {
        self.inner.users.newest()
    }

    /// Whether the node knows the users of its cluster. Until then it is not known who may do what.
    pub fn knows_users(&self) -> bool {
        let users = &self.inner.users;
        users.control.get().is_none_or(|control| control.map().is_founded() || users.is_stored(1))
    }

    /// Whether changes of the users reach this node: it is alone, or reaches a majority of its cluster.
    pub fn reaches_majority(&self) -> bool {
        self.inner
            .users
            .control
            .get()
            .is_none_or(|control| control.reaches_majority() && !control.is_diverged())
    }

    /// Sets how the rules are compiled that come with scripts. Without it such scripts are refused. Only the first call counts.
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

    /// Changes the users, durably, and in a cluster for all nodes: others follow within a second. Returns whether the change was made for the
    /// present users.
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
    /// Changes the users of a node alone. Blocks.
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
