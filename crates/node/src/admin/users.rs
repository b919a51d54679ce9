//! User accounts. A node without a cluster keeps them in its store. In a cluster they are in the cluster map,
//! and each node copies them to its store, so that they are available right after a restart and included in
//! backups. The server interprets their rules.

use crate::node::Node;
use bytes::Bytes;
use kvorum_catalog::tasks::blocking;
use kvorum_catalog::users::{Users, UsersChange};
use kvorum_catalog::version::Feature;
use kvorum_catalog::{Error, NamespaceId, Result};
use kvorum_control::{Control, ControlError};
use kvorum_engine::{Batch, Durability};
use kvorum_execute::script::ScriptGuard;
use kvorum_model::{Args, ErrorReply, Reply, SessionCommand};
use std::sync::Arc;
use std::time::Duration;

/// How long a change waits to appear in this node's copy of the cluster map.
const FOLLOW_WITHIN: Duration = Duration::from_secs(2);

impl Node {
    /// Returns the server's record of the credentials in this node's settings. It is not replicated. Blocks.
    pub fn credentials_record(&self) -> Result<Option<Bytes>> {
        self.inner.system.credentials()
    }

    /// Replaces the [record of credentials](Node::credentials_record) durably, also on a full disk.
    pub async fn store_credentials_record(&self, record: Vec<u8>) -> Result<()> {
        let local = Arc::clone(&self.inner.local);
        let write = move || {
            let mut batch = Batch::new();
            local.system.put_credentials(&mut batch, &record);
            Ok(local.store.write_reserved(batch, Durability::Synced)?.wait()?)
        };
        blocking(write).await
    }

    /// Returns the newest version of the user accounts that this node knows.
    pub fn users(&self) -> Arc<Users> {
        self.inner.users.newest(self.control().map(Control::map).as_ref().map(|map| &map.users))
    }

    /// Returns whether the node started with its own copy of the user accounts, which may be out of date. A
    /// node that joins a cluster has none.
    pub fn started_with_users(&self) -> bool {
        self.control().is_none_or(Control::was_member_at_start)
    }

    /// Returns whether the cluster has got its users from the store with which this node started, as after a restore.
    pub fn has_brought_users(&self) -> bool {
        self.control().is_some_and(Control::has_brought_users)
    }

    /// Returns whether every node stores its `requirepass`. Nodes of earlier releases rely on their own until the user
    /// `default` is stored.
    pub fn has_one_set_of_users(&self) -> bool {
        self.control().is_none_or(|control| Feature::OneSetOfUsers.is_in(control.map().cluster_version()))
    }

    /// Returns whether the node has every change to users that the nodes in its reach have announced, and
    /// those nodes are a majority.
    pub fn has_current_users(&self) -> bool {
        self.control().is_none_or(|control| control.has_current_map() && !control.is_diverged())
    }

    /// Returns the version of the cluster map that has every change to users so far, or `None` if this node cannot know it.
    pub fn announced_map_version(&self) -> Option<u64> {
        self.control().filter(|control| !control.is_diverged())?.announced_map_version()
    }

    /// Returns whether this node has received this version of the cluster map, or a later one.
    pub fn has_map_version(&self, version: u64) -> bool {
        self.control().is_some_and(|control| control.map().version >= version)
    }

    /// Returns whether changes to users reach this node: it has no cluster, or it reaches a majority.
    pub fn reaches_majority(&self) -> bool {
        self.control().is_none_or(|control| control.reaches_majority() && !control.is_diverged())
    }

    /// Sets the compiler for the access rules that accompany scripts. Without one, such scripts are refused.
    /// Only the first call has an effect.
    pub fn guard_scripts(
        &self,
        compile: impl Fn(&[u8], &str) -> Result<Arc<dyn ScriptGuard>, ErrorReply> + Send + Sync + 'static,
    ) {
        self.inner.scripts.guards.compile_with(Arc::clone(&self.inner.namespaces), compile);
    }

    /// Sets the function that executes the server's commands for scripts. It returns `None` for a command that
    /// scripts may not call. It runs under the script's latches and must not block, except for `INFO`. Only the
    /// first call has an effect.
    pub fn serve_scripts(
        &self,
        execute: impl Fn(NamespaceId, SessionCommand, Args<'_>) -> Option<Reply> + Send + Sync + 'static,
    ) {
        let _ = self.inner.scripts.server_commands.set(Box::new(execute));
    }

    /// Waits until the version of this node's user accounts differs from `version`, and returns them.
    pub async fn users_after(&self, version: u64) -> Arc<Users> {
        let known = &self.inner.users;
        let mut local_changes = known.changed.subscribe();
        let mut maps = self.control().map(Control::changes);
        loop {
            // Mark the current values as seen before reading the users, so that any later change ends the wait below.
            local_changes.borrow_and_update();
            if let Some(maps) = &mut maps {
                maps.borrow_and_update();
            }

            let users = self.users();
            if users.version != version {
                return users;
            }

            // In a cluster the users change with the cluster map, and otherwise in this node's store.
            let is_channel_closed = match &mut maps {
                Some(maps) => maps.changed().await.is_err(),
                None => local_changes.changed().await.is_err(),
            };
            if is_channel_closed {
                // No further change can arrive, and looping would spin.
                std::future::pending::<()>().await;
            }
        }
    }

    /// Changes the users durably. In a cluster the other nodes follow within a second. Returns whether the
    /// change was applied, which requires that it was based on the current users.
    pub async fn change_users(&self, change: UsersChange) -> Result<bool> {
        let Some(control) = self.control() else {
            let node = self.clone();
            return blocking(move || node.inner.local.change_users(&change)).await;
        };

        let seen = change.seen;
        let (is_applied, awaited_version) = match control.change_users(change).await {
            Ok(Some(version)) => (true, version),
            // The change was based on outdated users. The caller retries, which helps only once this node has
            // a newer version.
            Ok(None) => (false, seen + 1),
            Err(ControlError::Refused(text)) => return Err(Error::Invalid(text)),
            Err(ControlError::Unknown(text)) => return Err(Error::Unknown(text)),
        };

        let mut maps = control.changes();
        let follow = maps.wait_for(|map| map.users.version >= awaited_version);
        // Ignore a timeout: the control plane has decided, whether or not this node's map shows it in time.
        let _ = tokio::time::timeout(FOLLOW_WITHIN, follow).await;
        Ok(is_applied)
    }
}
