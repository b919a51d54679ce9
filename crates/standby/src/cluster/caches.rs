//! The namespaces whose keys the link of a cluster does not replicate: available namespaces, and caches without a
//! history.

use crate::site::{Result, Site};
use crate::target::{Target, Write};
use kvorum_catalog::eviction::Eviction;
use kvorum_catalog::link::Access;
use kvorum_node::{Mode, NamespaceInfo, NamespaceSettings};

fn is_unreplicated_cache(settings: &NamespaceSettings) -> bool {
    !settings.eviction.is_off() && settings.history_ms == 0 && settings.link().role.is_primary_or_switching()
}

fn is_available(settings: &NamespaceSettings) -> bool {
    settings.mode == Mode::Available
}

impl Site {
    /// Returns a sentence for each kind of namespace whose keys the link does not replicate.
    pub(crate) fn unreplicated_namespaces(&self) -> Vec<String> {
        let all = self.namespaces().list();
        let note = |kind: &str, is_kind: fn(&NamespaceSettings) -> bool| {
            let names: Vec<_> =
                all.iter().filter(|info| is_kind(&info.settings)).map(|info| &*info.name).collect();
            (!names.is_empty()).then(|| format!("the keys of {kind} are not replicated: {}", names.join(" ")))
        };

        let caches = note("caches", is_unreplicated_cache);
        let available = note("available namespaces", is_available);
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
            let is_unreplicated = is_unreplicated_cache(&info.settings) || is_available(&info.settings);
            if is_unreplicated && self.has_keys(info.id).await? {
                names.push(info.name);
            }
        }
        Ok(names)
    }

    /// Returns a sentence about the keys that the standby of this primary would lack after a switch, if there are any.
    /// A cache that may evict any key promises nothing, and does not count. Without `max-size`, it evicts none.
    pub(crate) async fn loss_of_switch(&self, holder: &NamespaceInfo) -> Result<Option<String>> {
        if !holder.settings.link().covers_cluster {
            return Ok(None);
        }

        for info in self.namespaces().list() {
            let mut consequence = "missing or outdated there";
            let reason = match info.settings.eviction {
                _ if is_available(&info.settings) => "is an available one",
                Eviction::VolatileLru if is_unreplicated_cache(&info.settings) => {
                    "has volatile-lru, and the upgrade of both clusters is not finalized"
                }
                Eviction::AllKeysLru if info.settings.bytes_max.is_none() => {
                    consequence = "deleted on both sides";
                    "has allkeys-lru, and no max-size that would make it a cache"
                }
                _ => continue,
            };
            if self.has_keys(info.id).await? {
                return Ok(Some(format!(
                    "the standby lacks the keys of namespace {}, which {reason}. To accept that they are \
                     {consequence}, add FORCE",
                    info.name
                )));
            }
        }
        Ok(None)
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
