//! The steps under the latches in which a request takes [holds](super::holds), or finds that it must wait for them.

use super::holds::{Hold, KeySet, TurnWait};
use crate::evaluate::disk::cache_miss::Needs;
use crate::evaluate::site::Site;
use crate::evaluate::view::BufferView;
use kvorum_catalog::ShardRange;
use kvorum_model::{CommandSpec, Effect, Effects, Stop};
use std::sync::Arc;

impl<S: Site> BufferView<'_, '_, S> {
    /// Stops the evaluation if a command may write, and another request holds all keys. It must not go on to wait for
    /// eviction, which that hold delays too.
    #[inline]
    pub(crate) fn check_hold_on_all(&self, spec: &CommandSpec) -> Result<(), Stop> {
        let holds = &self.local.long_commands.holds;
        if holds.is_empty() || !spec.is_write() || !holds.blocks_shards(self.fetched.long.turn, self.shards())
        {
            return Ok(());
        }
        Err(self.wait_for(self.turn(), Arc::new(self.all_keys()), None))
    }

    /// Stops the evaluation if another request holds a key that `effects` change.
    pub(crate) fn check_holds(&self, effects: &Effects<'_>) -> Result<(), Stop> {
        let (holds, namespace, turn) =
            (&self.local.long_commands.holds, self.namespace, self.fetched.long.turn);
        let keys = || effects.as_slice().iter().map(Effect::key);
        if holds.is_empty() || !keys().any(|key| holds.blocks(turn, namespace, key)) {
            return Ok(());
        }
        Err(self.wait_for(self.turn(), Arc::new(KeySet::named(namespace, keys())), None))
    }

    /// Holds `keys` for the request, and stops the evaluation if an earlier request holds some of them. Returns the new
    /// hold unless the request has one already. The caller must pass it on to the request.
    pub(super) fn take_hold(&self, keys: KeySet) -> Result<Option<Hold>, Stop> {
        let (holds, turn, keys) = (&self.local.long_commands.holds, self.turn(), Arc::new(keys));
        let is_held = self.fetched.long.holds.iter().any(|hold| hold.covers(&keys));
        let hold = (!is_held).then(|| holds.hold(turn, &keys));
        if holds.blocks_set(turn, &keys) { Err(self.wait_for(turn, keys, hold)) } else { Ok(hold) }
    }

    /// Stops the evaluation until the request holds `keys`, and no earlier request holds any of them.
    pub(crate) fn hold(&self, keys: KeySet) -> Result<(), Stop> {
        self.take_hold(keys)?.map_or(Ok(()), |hold| Err(self.wait_for(hold.turn(), hold.keys(), Some(hold))))
    }

    /// Returns all keys of the namespace that this evaluation can write.
    pub(crate) fn all_keys(&self) -> KeySet {
        KeySet::All(self.shards())
    }

    fn shards(&self) -> ShardRange {
        self.site.led_group().map_or(ShardRange::all_of(self.namespace), |(shards, _)| shards)
    }

    fn turn(&self) -> u64 {
        self.fetched.long.turn.unwrap_or_else(|| self.local.long_commands.holds.next_turn())
    }

    fn wait_for(&self, turn: u64, keys: Arc<KeySet>, hold: Option<Hold>) -> Stop {
        self.lacks(Needs::Turn(Box::new(TurnWait { turn, keys, hold })))
    }
}
