//! Ends the settings that lose their purpose when a namespace is flushed.

use super::namespaces::Namespaces;
use kvorum_catalog::settings::NamespaceChange;
use kvorum_catalog::{NamespaceId, Result};
use kvorum_execute::history::PastMoment;

impl Namespaces {
    /// Returns whether the keys of a namespace are kept beyond their expiry times, as far as this node knows.
    pub fn holds_expiry(&self, namespace: NamespaceId) -> bool {
        self.node.inner.namespaces.holds_expiry(self.node.current(namespace).id())
    }

    /// Durably removes the indexes of a namespace whose keys have all been deleted, and lets its keys expire again.
    /// `present` is the end of its history, if that could be read.
    ///
    /// # Errors
    /// Fails if the store or the control plane refuses a change.
    pub async fn forget_keys(&self, namespace: NamespaceId, present: Option<PastMoment>) -> Result<()> {
        if !self.indexes(namespace).is_empty() {
            self.drop_indexes(namespace, present).await?;
        }

        if self.holds_expiry(namespace)
            && let Some(info) = self.by_id(self.node.current(namespace))
        {
            self.set(&info.name, vec![NamespaceChange::ExpiryHeldSince(None)]).await?;
        }
        Ok(())
    }
}
