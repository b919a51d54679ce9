//! Gives the standby of a single namespace the search indexes of its source. A standby cluster gets them with the
//! settings of its namespaces.

use crate::address::is_remote;
use crate::messages::Description;
use crate::peer::Peer;
use crate::site::Result;
use crate::task::Task;
use kvorum_catalog::indexes::Indexes;
use kvorum_catalog::version::Feature;

impl Task<'_> {
    /// Takes the indexes from a new description of the source, if they differ.
    pub(crate) async fn copy_indexes(&self, source: &Description) -> Result<()> {
        if let Some(indexes) = source.indexes.as_ref().filter(|indexes| self.lacks(indexes)) {
            Box::pin(self.site.namespaces().copy_indexes(self.info, indexes.clone())).await?;
        }
        Ok(())
    }

    /// Copies the indexes if this node has heard of others. It asks the source again, because it may have heard that
    /// before the last copy.
    pub(crate) async fn renew_indexes(&self, source: &mut Peer<'_>) -> Result<()> {
        let Some(address) = self.link().role.source() else { return Ok(()) };
        let heard = if is_remote(address) {
            self.site
                .observations
                .last(&(self.info.id.id(), address.to_owned()))
                .and_then(|last| last.indexes)
        } else {
            self.site.namespaces().get(address.as_bytes()).map(|info| info.settings.indexes)
        };

        if heard.is_some_and(|indexes| self.lacks(&indexes)) {
            self.copy_indexes(&source.describe().await?).await?;
        }
        Ok(())
    }

    fn lacks(&self, indexes: &Indexes) -> bool {
        self.site.node.has_feature(Feature::WholeStandbys)
            && self.site.namespaces().indexes(self.info.id) != *indexes
    }
}
