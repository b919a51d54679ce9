//! Chooses the keys to evict: the next ones in key order that have been idle for long enough.
//!
//! Key order puts the tombstones into few tables, which compaction then finds worth rewriting.

use super::scope::Scope;
use super::walk::{Budget, KeyInfo, Visitor, Walk};
use kvorum_catalog::Result;
use kvorum_catalog::eviction::Eviction;
use kvorum_engine::View;
use kvorum_execute::LocalStore;
use kvorum_execute::namespaces::{KeyHash, Namespace};
use kvorum_model::{EVICT, EVICT_VOLATILE, Reply};
use std::ops::ControlFlow;

/// The limits of one eviction command, which holds latches while it looks its keys up.
const KEYS_MAX: usize = 512;
const KEY_BYTES_MAX: usize = 128 << 10;

/// Keys of one replica group that are to be evicted.
#[derive(Debug)]
pub struct Victims {
    command: &'static str,
    keys: Vec<Victim>,
    /// Whether they count towards the excess of a plan.
    pub(super) is_excess: bool,
}

#[derive(Debug)]
struct Victim {
    key: Vec<u8>,
    /// The version at which the key was chosen, in decimal.
    version: String,
    bytes: u64,
}

impl Victim {
    fn new(key: &[u8], info: KeyInfo) -> Victim {
        Victim { key: key.to_vec(), version: info.version.to_string(), bytes: info.bytes }
    }
}

impl Victims {
    fn new(scope: &Scope, keys: Vec<Victim>) -> Victims {
        Victims {
            command: if scope.policy == Eviction::VolatileLru { EVICT_VOLATILE } else { EVICT },
            keys,
            is_excess: true,
        }
    }

    pub(super) fn oversized(scope: &Scope, key: &[u8], info: KeyInfo) -> Victims {
        Victims { is_excess: false, ..Victims::new(scope, vec![Victim::new(key, info)]) }
    }

    /// Returns the internal command that evicts the keys.
    pub fn words(&self) -> Vec<&[u8]> {
        let pairs = self.keys.iter().flat_map(|victim| [&victim.key[..], victim.version.as_bytes()]);
        std::iter::once(self.command.as_bytes()).chain(pairs).collect()
    }

    /// Returns the number and the total size of the keys that the command has deleted according to `reply`.
    pub(super) fn deleted(&self, reply: &Reply) -> (u64, u64) {
        let Reply::Array(flags) = reply else { return (0, 0) };
        let deleted = self.keys.iter().zip(flags).filter(|(_, flag)| **flag == Reply::Integer(1));
        deleted.fold((0, 0), |(keys, bytes), (victim, _)| (keys + 1, bytes + victim.bytes))
    }
}

/// The search for victims. It cycles through the shards that this node leads.
#[derive(Default)]
pub(super) struct Search {
    /// The index of the current shard in the scope.
    shard: usize,
    walk: Walk,
    /// The number of shards that may still be finished. After a full cycle no candidates are left.
    shards_left: usize,
    /// The least idle time of a victim in milliseconds, and the Unix time at which it applied. With `None`,
    /// any key that the policy allows is a victim.
    idle_min: Option<(u32, u64)>,
}

impl Search {
    /// Allows another cycle, which starts at the current position.
    pub(super) fn renew(&mut self, scope: &Scope, idle_min: Option<(u32, u64)>) {
        self.shards_left = scope.shards.len() + 1;
        self.idle_min = idle_min;
    }

    /// Returns whether the cycle is complete.
    pub(super) fn is_exhausted(&self) -> bool {
        self.shards_left == 0
    }

    /// Continues the search for idle keys of `wanted_bytes` in total, in the shards that this node leads. Returns the
    /// keys that this step has found, which are all in one replica group, or `None` if it has found none. Blocks.
    pub(super) fn advance(
        &mut self,
        local: &LocalStore,
        namespace: &Namespace,
        scope: &Scope,
        wanted_bytes: u64,
    ) -> Result<Option<Victims>> {
        let mut budget = Budget::of_step();
        let now_ms = local.time.now();

        // The candidates grow older, so a key that was used after the measurement never becomes one.
        let idle_ms_min = self.idle_min.map_or(0, |(idle_ms, at_ms)| {
            idle_ms.saturating_add(u32::try_from(now_ms.saturating_sub(at_ms)).unwrap_or(u32::MAX))
        });

        let holds = &local.long_commands.holds;
        let is_victim = |key: &[u8], has_expiry: bool| {
            scope.may_evict(has_expiry)
                && local.namespaces.last_uses.idle_ms(KeyHash::of(namespace.id().id(), key), now_ms) >= idle_ms_min
                // The command would wait for the long command that holds the key, and so would all writers.
                && !holds.names(namespace.id(), key)
        };
        let mut picker = Picker { is_victim: &is_victim, keys: Vec::new(), key_bytes: 0, wanted_bytes };

        while !self.is_exhausted() {
            let shard = scope.shards.get(self.shard);
            // `group` is `None` for a shard that this node does not lead, which is skipped. A walk that stops before
            // the end of its shard has enough keys or has used up the budget, and continues in the next call.
            let group = shard.and_then(|shard| shard.led_group);
            if group.is_some()
                && let Some(shard) = shard
                && let Some(tree) = local.tree(shard.id)
                && !self.walk.advance(tree, &View::newest(), now_ms, &mut budget, &mut picker)?
            {
                break;
            }

            self.shard = (self.shard + 1) % scope.shards.len().max(1);
            self.walk = Walk::default();
            self.shards_left -= 1;

            // The keys of one eviction command must all be in one replica group.
            let next_group = scope.shards.get(self.shard).and_then(|shard| shard.led_group);
            if !picker.keys.is_empty() && next_group != group {
                break;
            }
        }

        Ok((!picker.keys.is_empty()).then(|| Victims::new(scope, picker.keys)))
    }
}

/// Collects the victims for one command.
struct Picker<'p> {
    is_victim: &'p dyn Fn(&[u8], bool) -> bool,
    keys: Vec<Victim>,
    key_bytes: usize,
    wanted_bytes: u64,
}

impl Visitor for Picker<'_> {
    fn wants(&self, key: &[u8], has_expiry: bool) -> bool {
        (self.is_victim)(key, has_expiry)
    }

    /// Takes a key as a victim. Pauses the walk once the wanted bytes are reached, or the eviction command is full.
    fn visit(&mut self, key: &[u8], info: KeyInfo) -> ControlFlow<()> {
        self.keys.push(Victim::new(key, info));
        self.key_bytes += key.len();
        self.wanted_bytes = self.wanted_bytes.saturating_sub(info.bytes);

        if self.wanted_bytes == 0 || self.keys.len() >= KEYS_MAX || self.key_bytes >= KEY_BYTES_MAX {
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    }
}
