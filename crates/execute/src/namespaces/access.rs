//! What clients may do with a namespace in its current role, readable without a lock.

use kvorum_catalog::link::{Access, Link};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

const ALL: [Access; 5] =
    [Access::Full, Access::Pausing, Access::Switching, Access::ReadOnly, Access::Loading];
const COUNT: u64 = ALL.len() as u64;

/// The access of the link with the highest revision that this node has seen, in the map or in its store.
#[derive(Default)]
pub(super) struct AccessState(AtomicU64);

impl AccessState {
    #[inline]
    pub(super) fn get(&self) -> Access {
        ALL[(self.0.load(SeqCst) % COUNT) as usize]
    }

    /// Returns whether the link is new.
    pub(super) fn advance(&self, link: &Link) -> bool {
        self.0.fetch_max(link.revision * COUNT + link.role.access() as u64, SeqCst) / COUNT < link.revision
    }
}
