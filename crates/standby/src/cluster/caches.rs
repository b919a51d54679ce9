//! The namespaces whose keys the link of a cluster does not replicate: caches and available namespaces.

use crate::site::{Result, Site};
use crate::target::{Target, Write};
use kvorum_catalog::eviction::Eviction;
use kvorum_catalog::link::Access;
use kvorum_node::{Mode, NamespaceInfo, NamespaceSettings};

impl Site {
    /// Returns a sentence for each kind of namespace whose keys the link does not replicate.
    pub(crate) fn unreplicated_namespaces(&self) -> Vec<String> {
        let all = self.namespaces().list();
        let note = |kind: &str, is_kind: fn(&NamespaceSettings) -> bool| {
            let names: Vec<_> =
                all.iter().filter(|info| is_kind(&info.settings)).map(|info| &*info.name).collect();
            (!names.is_empty()).then(|| format!("the keys of {kind} are not replicated: {}", names.join(" ")))
        };

        let caches = note("caches", |settings| !settings.eviction.is_off());
        let available = note("available namespaces", |settings| settings.mode == Mode::Available);
        caches.into_iter().chain(available).collect()
    }

    /// Returns the names of the namespaces that are not replicated and have keys. A standby has them from the time when
    /// it was the primary.
    pub(super) async fn unreplicated_with_keys(&self, holder: &NamespaceInfo) -> Result<Vec<String>> {
        // A cluster without a complete copy serves no reads.
        if holder.settings.link().role.access() == Access::Loading {
            return Ok(Vec::new());
        }

        let mut names = Vec::new();
        for info in self.namespaces().list() {
            let is_unreplicated = !info.settings.eviction.is_off() || info.settings.mode == Mode::Available;
            if is_unreplicated && self.has_keys(info.id).await? {
                names.push(info.name);
            }
        }
        Ok(names)
    }
}

impl Target<'_> {
    /// Empties the caches that may evict any key, because the primary does not invalidate their entries. Other namespaces
    /// that are not replicated can have the only copy of a key, and are left alone.
    pub(crate) async fn empty_caches(&mut self) -> Result<()> {
        for info in self.site.namespaces().list() {
            if info.settings.eviction == Eviction::AllKeysLru && self.site.has_keys(info.id).await? {
                self.commit_in(info.id, vec![Write::Flush]).await?;
            }
        }
        Ok(())
    }
}
