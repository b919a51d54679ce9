//! A view that layers unstored effects over a base view.

use bytes::Bytes;
use kvorum_model::{
    Effect, Effects, ElementChanges, ElementKey, ElementRange, Hints, Label, Meta, Record, Reply, ScriptCall,
    Stop, View, ViewSettings, Visit, merge_changes, no_scripts,
};
use std::collections::HashMap;

/// A view that shows effects on top of a base, so that each command of a transaction sees the earlier ones.
/// This is a minimal implementation for testing commands; a node has its own, which also handles namespaces
/// and clears.
pub(crate) struct Overlay<'v, 'r> {
    base: &'v dyn View,
    changed: HashMap<Vec<u8>, (u64, Effect<'r>)>,
    elements: ElementChanges<'r>,
}

impl<'v, 'r> Overlay<'v, 'r> {
    /// Creates an empty overlay on `base`.
    pub(crate) fn new(base: &'v dyn View) -> Overlay<'v, 'r> {
        Overlay { base, changed: HashMap::new(), elements: ElementChanges::default() }
    }

    /// Makes `effects` visible, each with the base's next version for its key.
    pub(crate) fn apply(&mut self, effects: &Effects<'r>) {
        for effect in effects.as_slice() {
            let version = self.base.next_version(effect.key());
            self.changed.insert(effect.key().to_vec(), (version, effect.clone()));
        }
        self.elements.extend(effects.elements());
    }
}

impl View for Overlay<'_, '_> {
    fn settings(&self) -> ViewSettings {
        self.base.settings()
    }

    fn get(&self, key: &[u8]) -> Result<Option<Record>, Stop> {
        match self.changed.get(key) {
            None => self.base.get(key),
            Some((_, Effect::Delete { .. })) => Ok(None),
            Some((version, Effect::Put { value, expires_at, tag, .. })) => Ok(Some(Record {
                version: *version,
                value: value.to_bytes(),
                expires_at: *expires_at,
                tag: *tag,
            })),
        }
    }

    fn meta(&self, key: &[u8]) -> Result<Option<Meta>, Stop> {
        match self.changed.get(key) {
            None => self.base.meta(key),
            Some((_, Effect::Delete { .. })) => Ok(None),
            Some((version, Effect::Put { expires_at, tag, .. })) => {
                Ok(Some(Meta { version: *version, expires_at: *expires_at, tag: *tag }))
            }
        }
    }

    fn element(&self, key: &ElementKey<'_>) -> Result<Option<Bytes>, Stop> {
        match self.elements.get(self.shard(key.owner()), key.tree_key()) {
            Some(change) => Ok(change.value.as_ref().map(kvorum_model::Value::to_bytes)),
            None => self.base.element(key),
        }
    }

    fn elements(&self, range: &ElementRange<'_>, each: Visit<'_>) -> Result<(), Stop> {
        merge_changes(self.shard(range.owner()), range, &self.elements, each, |range, each| {
            self.base.elements(range, each)
        })
    }

    fn shard(&self, key: &[u8]) -> u16 {
        self.base.shard(key)
    }

    fn next_version(&self, key: &[u8]) -> u64 {
        self.base.next_version(key)
    }

    fn seed(&self) -> u64 {
        self.base.seed()
    }

    fn label(&self, key: &[u8]) -> Label {
        self.base.label(key)
    }

    fn expose_versions(&self) {}

    fn has_all_slots(&self) -> Result<bool, Stop> {
        Ok(false)
    }

    fn expired(&self, _key: &[u8]) -> Result<Option<Record>, Stop> {
        Ok(None)
    }

    fn note_expired(&self, _last_ms: u64) {}

    fn expiry_time(&self, now_ms: u64) -> u64 {
        now_ms
    }

    fn accesses(&self, _key: &[u8]) -> Result<u64, Stop> {
        Ok(0)
    }

    fn run_script(&self, _: &ScriptCall<'_>, _: u64, _: &mut Effects<'_>) -> Result<Reply, Stop> {
        Err(no_scripts())
    }
}

impl Hints for Overlay<'_, '_> {}
