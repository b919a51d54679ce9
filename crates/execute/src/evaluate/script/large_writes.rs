//! Lets a script write more elements than one batch takes, as when it moves the backlog of a job queue.
//!
//! The collections with the most changes are staged anew, with those changes. Only their metadata then remains among
//! the script's effects.

use super::Running;
use crate::evaluate::admission::Admission;
use crate::evaluate::call::Call;
use bytes::Bytes;
use kvorum_model::{Args, Effects, StagedView, Stop, resolve, restage};
use std::collections::BTreeMap;

/// Staging begins when the writes take more than this many quarters of a batch. The rest is for the log's overhead.
const STAGED_FROM_QUARTERS: u64 = 3;

/// A collection is staged only if its changes take at least a batch divided by this.
const STAGED_PART: u64 = 16;

impl Running<'_, '_, '_> {
    /// Returns the size of the script's effects in a batch.
    pub(super) fn batch_bytes(&self) -> u64 {
        self.bytes + self.effects.elements().batch_bytes()
    }

    /// Stages collections if the effects have become too large. The total is limited, because the script may be endless.
    #[inline]
    pub(super) fn stage_large_writes(&mut self) -> Result<(), Stop> {
        let limits = &self.env.local.limits;
        let step = limits.batch_bytes_max / STAGED_PART;
        let threshold = (limits.batch_bytes_max / 4 * STAGED_FROM_QUARTERS).max(self.unstaged_bytes + step);
        if self.batch_bytes() <= threshold || self.staged_bytes > 2 * limits.script_bytes_max {
            return Ok(());
        }

        for key in self.collections_with(step) {
            let before = self.batch_bytes();
            self.stage(&key)?;
            self.staged_bytes += before.saturating_sub(self.batch_bytes());
        }
        self.unstaged_bytes = self.batch_bytes();
        Ok(())
    }

    fn collections_with(&self, bytes_min: u64) -> Vec<Bytes> {
        let mut sizes = BTreeMap::<&[u8], u64>::new();
        for (tree_key, change) in self.effects.elements().iter() {
            *sizes.entry(change.owner.as_slice()).or_default() += change.batch_bytes(tree_key.len());
        }
        sizes
            .into_iter()
            .filter(|(_, bytes)| *bytes >= bytes_min)
            .map(|(key, _)| Bytes::copy_from_slice(key))
            .collect()
    }

    fn stage(&mut self, key: &[u8]) -> Result<(), Stop> {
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
        self.add_effects(effects);
        Ok(())
    }
}
