//! What clients may do with a namespace in its current role, readable without a lock.

use kvorum_catalog::link::{Access, Link};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};

/// The state holds the id of the link's namespace, the link's revision and the access, from the highest bits down.
const ACCESS_BITS: u32 = 3;
const ID_SHIFT: u32 = 48;

/// The access of the newest link that this node has seen, in the map or in its store.
#[derive(Default)]
pub(super) struct AccessState {
    newest: AtomicU64,
    /// Whether new writes wait, whatever the role.
    pub(super) is_delayed: AtomicBool,
}

impl AccessState {
    /// Returns what the newest known link of the namespace or cluster allows clients to do.
    #[inline]
    pub(super) fn get(&self) -> Access {
        match self.newest.load(SeqCst) & ((1 << ACCESS_BITS) - 1) {
            0 => Access::Full,
            1 => Access::Pausing,
            2 => Access::Switching,
            3 => Access::ReadOnly,
            _ => Access::Loading,
        }
    }

    /// Adopts the access that the link of the namespace `id` allows, unless a later link is known. Returns whether the
    /// link is later than all before. Links are ordered by `id` and then by revision. The id matters for the link of the
    /// cluster, whose revisions begin anew if its namespace is recreated.
    pub(super) fn advance(&self, id: u16, link: &Link) -> bool {
        let order = u64::from(id) << ID_SHIFT | link.revision << ACCESS_BITS;
        let before = self.newest.fetch_max(order | link.role.access() as u64, SeqCst);
        before < order
    }
}
