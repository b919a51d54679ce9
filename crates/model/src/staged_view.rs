//! A view with effects that are not stored yet, for the commands of a script or of a batch across groups.

use crate::{
    Anchor, Effect, Effects, ElementKey, ElementRange, Hints, Label, Meta, Record, Reply, ScriptCall, Stop,
    Value, View, ViewSettings, Visit, merge_changes, no_scripts,
};
use bytes::Bytes;

/// Runs a script on a view, and adds its changes to the effects.
type RunScript<'s> = &'s dyn Fn(&dyn View, &ScriptCall<'_>, &mut Effects<'_>) -> Result<Reply, Stop>;

/// The changes of earlier commands on top of another view.
pub struct StagedView<'s, 'r> {
    /// The stored data.
    pub below: &'s dyn View,
    /// The changes of the earlier commands.
    pub effects: &'s Effects<'r>,
    /// The seed of the command's random choices.
    pub seed: u64,
    /// `None` if a script has called the command.
    pub scripts: Option<RunScript<'s>>,
}

impl StagedView<'_, '_> {
    /// Returns whether all collections that still have placeholder ids were created by these changes. The view below
    /// then has none of their elements, and need not be asked for them.
    fn created_all_new_collections(&self) -> bool {
        self.below.settings().requested_incarnations == 0
    }

    /// Returns whether the command may see an expired record that is still stored under `key`.
    fn shows_expired(&self, key: &[u8]) -> bool {
        self.scripts.is_some() && !self.effects.clears_all() && !self.effects.contains(key)
    }
}

impl View for StagedView<'_, '_> {
    fn settings(&self) -> ViewSettings {
        let below = self.below.settings();
        let requested_incarnations =
            below.requested_incarnations.saturating_add(self.effects.requested_incarnations());
        ViewSettings { is_script: self.scripts.is_none(), requested_incarnations, ..below }
    }

    fn expiry_time(&self, now_ms: u64) -> u64 {
        self.below.expiry_time(now_ms)
    }

    /// Returns the key's record with the changes of the earlier commands applied, which may include a flush of all
    /// keys. A changed key has the version that it will get when those changes are stored.
    fn get(&self, key: &[u8]) -> Result<Option<Record>, Stop> {
        match self.effects.get(key) {
            None if self.effects.clears_all() => Ok(None),
            None => self.below.get(key),
            Some(Effect::Delete { .. }) => Ok(None),
            Some(Effect::Put { value, expires_at, value_type, .. }) => Ok(Some(Record {
                version: self.below.next_version(key),
                value: value.to_bytes(),
                expires_at: *expires_at,
                value_type: *value_type,
            })),
        }
    }

    /// Returns the key's metadata with the changes of the earlier commands applied, which may include a flush of all
    /// keys. A changed key has the version that it will get when those changes are stored.
    fn meta(&self, key: &[u8]) -> Result<Option<Meta>, Stop> {
        match self.effects.get(key) {
            None if self.effects.clears_all() => Ok(None),
            None => self.below.meta(key),
            Some(Effect::Delete { .. }) => Ok(None),
            Some(Effect::Put { expires_at, value_type, .. }) => Ok(Some(Meta {
                version: self.below.next_version(key),
                expires_at: *expires_at,
                value_type: *value_type,
            })),
        }
    }

    fn note_expired(&self, last_ms: u64) {
        self.below.note_expired(last_ms);
    }

    fn element(&self, key: &ElementKey<'_>) -> Result<Option<Bytes>, Stop> {
        match self.effects.elements().get(self.shard(key.owner()), key.tree_key()) {
            Some(change) => Ok(change.value.as_ref().map(Value::to_bytes)),
            None if key.is_requested() && self.created_all_new_collections() => Ok(None),
            None => self.below.element(key),
        }
    }

    fn elements(&self, range: &ElementRange<'_>, each: Visit<'_>) -> Result<(), Stop> {
        merge_changes(self.shard(range.owner()), range, self.effects.elements(), each, |range, each| {
            // A collection that these changes have created has no elements in the view below.
            if range.is_requested() && self.created_all_new_collections() {
                Ok(())
            } else {
                self.below.elements(range, each)
            }
        })
    }

    fn shard(&self, key: &[u8]) -> u16 {
        self.below.shard(key)
    }

    fn next_version(&self, key: &[u8]) -> u64 {
        self.below.next_version(key)
    }

    fn expose_versions(&self) {
        self.below.expose_versions();
    }

    fn has_all_slots(&self) -> Result<bool, Stop> {
        self.below.has_all_slots()
    }

    fn run_script(
        &self,
        call: &ScriptCall<'_>,
        _now_ms: u64,
        effects: &mut Effects<'_>,
    ) -> Result<Reply, Stop> {
        self.scripts.ok_or_else(no_scripts)?(self, call, effects)
    }

    fn seed(&self) -> u64 {
        self.seed
    }

    fn label(&self, key: &[u8]) -> Label {
        self.below.label(key)
    }

    fn idle_ms(&self, key: &[u8]) -> Result<u64, Stop> {
        self.below.idle_ms(key)
    }

    fn accesses(&self, key: &[u8]) -> Result<u64, Stop> {
        self.below.accesses(key)
    }

    fn expired(&self, key: &[u8]) -> Result<Option<Record>, Stop> {
        if self.shows_expired(key) { self.below.expired(key) } else { Ok(None) }
    }
}

impl Hints for StagedView<'_, '_> {
    fn crossed(&self) -> u64 {
        self.below.crossed()
    }

    fn quick_count(&self, range: &ElementRange<'_>) -> Result<Option<u64>, Stop> {
        let before = if range.is_requested() && self.created_all_new_collections() {
            0
        } else {
            self.below.count(range)?
        };
        Ok(Some(self.effects.elements().count_after(self.shard(range.owner()), range, before)))
    }

    fn anchor(&self, range: &ElementRange<'_>, rank: u64) -> Result<Option<Anchor>, Stop> {
        self.effects.elements().anchor_after(self.shard(range.owner()), range, rank, |rank| {
            if range.is_requested() && self.created_all_new_collections() {
                Ok(None)
            } else {
                self.below.anchor(range, rank)
            }
        })
    }

    fn anchored_every(&self) -> Option<usize> {
        self.below.anchored_every()
    }
}
