//! Lets a script write more elements than one batch takes, as when it moves the backlog of a job queue.
//!
//! The collections with the most changes are staged anew, with those changes. Only their metadata then remains among
//! the script's effects. No other request can reach such a copy, so later changes are written straight into it.

use super::Running;
use super::time_limit::Pause;
use crate::evaluate::admission::Admission;
use crate::evaluate::call::Call;
use bytes::Bytes;
use kvorum_model::{
    Args, Effect, Effects, Incarnation, StagedView, Stop, ValueType, incarnation_in, resolve, restage,
};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// A collection is copied only if its changes take at least a batch divided by this.
const STAGED_PART: u64 = 256;

/// What a script has staged.
#[derive(Default)]
pub(super) struct LargeWrites {
    /// The size of the changes that were staged, and of the effects that remained the last time.
    pub(super) staged_bytes: u64,
    unstaged_bytes: u64,
    /// The last copy of each key.
    copies: BTreeMap<Bytes, Incarnation>,
}

impl Running<'_, '_, '_> {
    /// Returns the size of the script's effects in a batch.
    pub(super) fn batch_bytes(&self) -> u64 {
        self.bytes + self.effects.elements().batch_bytes()
    }

    /// If a script's effects have become too large for one batch, stores the changes of its largest collections ahead of
    /// its end, in copies that no other request can reach. The total is limited, because the script may be endless.
    #[inline]
    pub(super) fn stage_large_writes(&mut self) -> Result<(), Stop> {
        let limits = &self.env.local.limits;

        // The first copy is expensive, so a script that fits into a batch makes none. Afterwards, some room is left for
        // the rest of its transaction.
        let threshold = match self.large_writes.copies.is_empty() {
            true => limits.batch_bytes_max,
            false => {
                limits.batch_bytes_max.min(self.large_writes.unstaged_bytes + limits.batch_bytes_max / 2)
            }
        };
        let before = self.batch_bytes();
        if before <= threshold || self.large_writes.staged_bytes > 2 * limits.script_bytes_max {
            return Ok(());
        }

        // The time that staging takes does not count against the script's limits.
        let pause = Pause::begin(&self.timer);
        for (key, copy) in self.large_writes.copies.clone() {
            self.extend_copy(&key, copy)?;
        }
        for key in self.collections_with(limits.batch_bytes_max / STAGED_PART) {
            // Stop once there is room, or if the writes other than elements are too large anyway.
            if self.batch_bytes() <= limits.batch_bytes_max / 2 || self.bytes > limits.batch_bytes_max {
                break;
            }
            self.stage_copy(&key)?;
        }

        self.large_writes.unstaged_bytes = self.batch_bytes();
        self.large_writes.staged_bytes += before.saturating_sub(self.batch_bytes());
        if let Some(long) = &self.long {
            long.limit.resume(&self.timer, &pause);
        }
        Ok(())
    }

    /// Returns the keys whose elements have changes of at least this size, those with the most first.
    fn collections_with(&self, bytes_min: u64) -> Vec<Bytes> {
        let mut sizes = BTreeMap::<&[u8], u64>::new();
        for (tree_key, change) in self.effects.elements().iter() {
            *sizes.entry(change.owner.as_slice()).or_default() += change.batch_bytes(tree_key.len());
        }

        let mut large = Vec::from_iter(sizes.into_iter().filter(|(_, bytes)| *bytes >= bytes_min));
        large.sort_by_key(|(_, bytes)| Reverse(*bytes));
        large.into_iter().map(|(key, _)| Bytes::copy_from_slice(key)).collect()
    }

    /// Stages a copy of the collection under `key` that includes the script's changes, so that they leave the script's
    /// effects. The copy is remembered, so that later changes can be written straight into it. Staging stores the
    /// elements in pieces that no key refers to until the script's effects are stored.
    fn stage_copy(&mut self, key: &[u8]) -> Result<(), Stop> {
        // `restage` does the work. `COPY` only provides the command's spec and its key.
        let words = [b"COPY", key, key];
        let args = Args::new(&words);
        let view = StagedView { below: self.env.view, effects: self.effects, seed: 0, scripts: None };
        let call = Call {
            run: restage,
            spec: resolve(args)?,
            args,
            view: &view,
            script_effects: Some(self.effects),
            admission: Admission::ScriptAdmitted,
        };

        let mut effects = Effects::new();
        self.env.pacing.evaluate(&call, &mut effects)?;

        // A string is not copied, and its bytes may look like a collection's metadata.
        if let Some(Effect::Put { value, value_type, .. }) = effects.get(key)
            && *value_type != ValueType::String
            && let Some(copy) = incarnation_in(value.as_slice()).filter(|copy| !copy.is_requested())
        {
            self.large_writes.copies.insert(Bytes::copy_from_slice(key), copy);
        }
        self.add_effects(effects);
        Ok(())
    }

    /// Moves the script's later changes of the collection under `key` from its effects into the staged `copy`.
    fn extend_copy(&mut self, key: &[u8], copy: Incarnation) -> Result<(), Stop> {
        let spec = resolve(Args::new(&[b"COPY", key, key]))?;
        for piece in self.effects.take_pieces(self.env.view.shard(key), copy) {
            self.env.pacing.store_piece(spec, key, &piece)?;
        }
        Ok(())
    }
}
