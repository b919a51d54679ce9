//! What commands do in a namespace that evicts: they wait for space, and record the keys that they use.

use super::{Namespace, Table};
use kvorum_catalog::NamespaceId;
use kvorum_model::{Args, CommandSpec, Flags};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Returns whether a command can increase the size of its namespace.
fn may_grow(spec: &CommandSpec) -> bool {
    spec.flags.has(Flags::DENYOOM) || spec.runs_scripts() && spec.is_write()
}

impl Namespace {
    /// Returns whether a write should wait because the namespace is full and eviction is about to make space. A
    /// standby evicts nothing by itself.
    pub fn awaits_eviction(&self) -> bool {
        self.eviction.is_on()
            && self.balance() <= 0
            && !self.eviction.is_stuck()
            && self.access().allows_writes()
    }

    /// Waits until eviction has made space, but no longer than `time_max`.
    pub async fn await_eviction(&self, time_max: Duration) {
        let has_space = async {
            loop {
                // The future is created before the check, so that no notification in between is missed.
                let freed = self.eviction.freed.notified();
                if !self.awaits_eviction() {
                    return;
                }

                self.eviction.needed.notify_one();
                freed.await;
            }
        };
        _ = tokio::time::timeout(time_max, has_space).await;
    }
}

impl Table {
    /// Returns the namespace if it records the uses of its keys. On a node where none ever has, this costs one load.
    #[inline]
    pub(crate) fn recording_uses(&self, id: NamespaceId) -> Option<&Namespace> {
        if !self.records_uses.load(Relaxed) {
            return None;
        }
        self.get(id.id())
            .filter(|namespace| namespace.eviction.is_on() || namespace.observation.get().is_some())
    }

    /// Returns the namespace if a command must wait for eviction before it is evaluated.
    #[inline]
    pub fn awaited_by(&self, id: NamespaceId, spec: &CommandSpec) -> Option<&Namespace> {
        self.recording_uses(id).filter(|namespace| may_grow(spec) && namespace.awaits_eviction())
    }

    /// Records that a command uses its keys at the time that `now_ms` returns, if the namespace tracks uses for eviction
    /// or `OBJECT IDLETIME`. A script uses keys only through its commands.
    #[inline]
    pub(crate) fn note_command(
        &self,
        id: NamespaceId,
        spec: &CommandSpec,
        args: Args<'_>,
        now_ms: impl FnOnce() -> u64,
    ) {
        if self.recording_uses(id).is_some() && spec.counts_as_use() {
            let now_ms = now_ms();
            for key in spec.keys_of(args) {
                self.last_uses.note(id.id(), key, now_ms);
            }
        }
    }

    /// Records that keys are used at `now_ms`.
    #[inline]
    pub fn note_uses<'k>(&self, id: NamespaceId, keys: impl Iterator<Item = &'k [u8]>, now_ms: u64) {
        if self.recording_uses(id).is_some() {
            for key in keys {
                self.last_uses.note(id.id(), key, now_ms);
            }
        }
    }

    /// Records that keys are written at `now_ms`, if the namespace tracks uses for eviction or `OBJECT IDLETIME`. Each key
    /// comes with its new expiry time.
    #[inline]
    pub fn note_writes<'k>(
        &self,
        id: NamespaceId,
        writes: impl Iterator<Item = (&'k [u8], Option<u64>)>,
        now_ms: u64,
    ) {
        let Some(namespace) = self.recording_uses(id) else { return };
        for (key, expires_at) in writes {
            self.last_uses.note(id.id(), key, now_ms);
            if expires_at.is_some() && namespace.eviction.is_on() {
                // A key that expires gives `volatile-lru` something to evict, so eviction no longer counts as stuck.
                namespace.eviction.note_progress(true);
            }
        }
    }
}
