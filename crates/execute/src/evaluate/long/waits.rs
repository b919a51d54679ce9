//! The checks under the latches by which a request finds that it must wait for a [hold](super::holds).

use super::holds::Waiter;
use crate::evaluate::disk::cache_miss::Needs;
use crate::evaluate::site::Site;
use crate::evaluate::view::BufferView;
use kvorum_catalog::{Mode, NamespaceId, ShardRange};
use kvorum_model::{Effects, Stop, View, expired_since};

impl<S: Site> BufferView<'_, '_, S> {
    /// Stops the evaluation if another request holds all keys of a namespace. A write must not go on to wait for
    /// eviction, which that hold delays too.
    #[inline]
    pub(crate) fn check_hold_on_all(&self, namespace: NamespaceId) -> Result<(), Stop> {
        if !self.has_holds {
            return Ok(());
        }
        let holds = &self.local.long_commands.holds;
        self.stop_for_hold(holds.waiter_for_all_keys(self.fetched.long.hold(), self.shards(namespace)))
    }

    /// Stops the evaluation if another request holds a key that `effects` change.
    #[inline]
    pub(crate) fn check_holds(&self, effects: &Effects<'_>) -> Result<(), Stop> {
        if !self.has_holds {
            return Ok(());
        }
        effects.as_slice().iter().try_for_each(|effect| self.check_hold(effect.key()))
    }

    /// Stops the evaluation if a held key, or one of its fields, has expired. The unit that holds it may have begun
    /// earlier, and may still extend its life. `first_ms` includes the expiry times of the fields.
    pub(crate) fn check_expiry(
        &self,
        key: &[u8],
        expires_at: Option<u64>,
        first_ms: Option<u64>,
    ) -> Result<(), Stop> {
        let has_expired = expired_since(first_ms, self.expiry_time(self.now_ms)).is_some();
        if !has_expired || self.namespace.mode() != Mode::Strong {
            return Ok(());
        }

        // Without the latch, the unit could have written the key and ended since the key was read.
        self.check_latched(key)?;
        let holds = &self.local.long_commands.holds;
        self.stop_for_hold(holds.waiter_for_live_key(
            self.fetched.long.hold(),
            self.namespace,
            key,
            expires_at,
        ))
    }

    fn check_hold(&self, key: &[u8]) -> Result<(), Stop> {
        self.stop_for_hold(self.local.long_commands.holds.waiter_for_key(
            self.fetched.long.hold(),
            self.namespace,
            key,
        ))
    }

    /// Returns the shards of a namespace that this evaluation can reach.
    pub(super) fn shards(&self, namespace: NamespaceId) -> ShardRange {
        self.site.led_group().map_or(ShardRange::all_of(namespace), |(shards, _)| shards)
    }

    fn stop_for_hold(&self, waiter: Option<Waiter>) -> Result<(), Stop> {
        match waiter {
            Some(waiter) => Err(self.stop_for(Needs::Turn(waiter))),
            None => Ok(()),
        }
    }
}
