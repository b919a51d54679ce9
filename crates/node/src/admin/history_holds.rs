//! Keeps a history beyond its setting while a standby needs it, or while it may list changes that a promoted standby lacks.

use crate::node::Inner;
use kvorum_catalog::clock::TrustedTime;
use kvorum_catalog::link::Role;
use kvorum_execute::namespaces::Namespace;
use std::cell::OnceCell;
use std::sync::atomic::Ordering::Relaxed;

/// A history is shortened by whole milliseconds, and the position of a standby can be within one.
const OWN_MARGIN_MS: u64 = 1_000;
/// How much older than the position of a cluster that of an idle member can be.
const MEMBER_MARGIN_MS: u64 = 60_000;

/// The holds during one round of upkeep.
pub(super) struct HistoryHolds<'n> {
    node: &'n Inner,
    cluster_link: Option<&'n Namespace>,
    has_disk_room: OnceCell<bool>,
}

fn history_bytes(namespace: &Namespace) -> u64 {
    namespace.history_extent.lock().map_or(0, |(bytes, _)| bytes)
}

impl<'n> HistoryHolds<'n> {
    pub(super) fn new(node: &'n Inner) -> HistoryHolds<'n> {
        HistoryHolds { node, cluster_link: node.namespaces.cluster_link(), has_disk_room: OnceCell::new() }
    }

    /// Returns the time that counts as the present when the namespace's history is shortened. That is `passed`, the
    /// trusted present, or an earlier time while a standby still needs older changes and there is room to keep them. It
    /// is zero, which keeps the whole history, while the namespace or its cluster is giving up, or has lost, the role
    /// of primary. Blocks.
    pub(super) fn trim_time(&self, namespace: &Namespace, passed: TrustedTime) -> TrustedTime {
        let settings = namespace.settings();
        // A link to a standby is stored in its holder: this namespace, or the one that has the whole cluster's link.
        let own = (namespace, OWN_MARGIN_MS);
        let cluster = if settings.is_replicated_with_cluster() { self.cluster_link } else { None };

        // A history is shortened by the reading of the clock, which is ahead of the trusted time by this much.
        let ahead_ms = passed.without_margin_ms() - passed.unix_ms();

        let mut time = passed;
        for (holder, margin_ms) in [own].into_iter().chain(cluster.map(|holder| (holder, MEMBER_MARGIN_MS))) {
            let link = holder.settings().link().clone();
            match link.role {
                // These roles accept no writes, so the history does not grow and can be kept whole.
                Role::HandingOver { .. } | Role::Superseded { .. } | Role::Rewinding { .. } => {
                    return TrustedTime::ZERO;
                }
                _ if !link.standbys.is_empty() && self.has_room(namespace) => {
                    // Trimming keeps `history_ms` before the returned time, so add that to the standbys' position.
                    let needed_ms = holder.standby_time_ms.load(Relaxed).saturating_sub(margin_ms);
                    time =
                        time.at_most(needed_ms.saturating_add(settings.history_ms).saturating_sub(ahead_ms));
                }
                _ => {}
            }
        }
        time
    }

    /// Returns whether a history may grow. An absent standby must fill neither the namespace nor the disk of its source.
    fn has_room(&self, namespace: &Namespace) -> bool {
        let left_bytes = u64::try_from(namespace.balance()).unwrap_or(0);
        namespace.history_fits_from_ms().is_none()
            && history_bytes(namespace) < left_bytes
            && *self.has_disk_room.get_or_init(|| self.check_disk_room())
    }

    fn check_disk_room(&self) -> bool {
        let all_bytes: u64 = self.node.namespaces.all().map(history_bytes).sum();
        self.node.fs.free_bytes(&self.node.settings.data_dir).is_ok_and(|free_bytes| all_bytes < free_bytes)
    }
}
