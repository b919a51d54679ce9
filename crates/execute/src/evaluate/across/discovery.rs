//! Finds the keys that a script uses without declaring them, so that it need not lock all keys.
//!
//! A command that reaches a key without a lock continues as a *dry run*. It reads such keys from any replica, and its
//! result is discarded. Its task then runs again with locks on the keys that were found. Only a run that stays within its
//! locks takes effect, so the values that a dry run has seen need not be current or consistent.

use super::task::{Deferral, LockedKey, Task};
use crate::base::commit_records::user_lock;
use kvorum_catalog::NamespaceId;
use std::collections::BTreeMap;

/// The size of the undeclared keys from which a task locks all keys instead. It keeps the prepare records, which list the
/// locks, within their share of an item.
const BYTES_MAX: usize = 16 << 20;

/// The keys without a lock that the current command or transaction has used.
#[derive(Default)]
pub(super) struct Discovery {
    keys: BTreeMap<(NamespaceId, u64), LockedKey>,
    bytes: usize,
}

impl Discovery {
    pub(super) fn is_dry_run(&self) -> bool {
        !self.keys.is_empty()
    }

    /// Records a key. The dry run continues beyond the limit, so that an endless script never gets all keys.
    pub(super) fn add(&mut self, namespace: NamespaceId, key: &[u8]) {
        if self.bytes <= BYTES_MAX {
            self.keys.entry((namespace, user_lock(key))).or_insert_with(|| {
                let key = LockedKey::of(namespace, key, true);
                self.bytes += key.bytes();
                key
            });
        }
    }

    pub(super) fn overflows(&self, task: &Task) -> bool {
        task.undeclared_bytes() + self.bytes > BYTES_MAX
    }

    /// Gives the keys to their task. Returns why it must run again, or `None` if this was no dry run.
    pub(super) fn finish(self, task: &Task) -> Option<Deferral> {
        let (&(namespace, _), _) = self.keys.first_key_value()?;
        if self.overflows(task) {
            return Some(Deferral::AllKeys(namespace));
        }
        task.undeclared.lock().extend(self.keys.into_values());
        Some(Deferral::MoreKeys(namespace))
    }
}
