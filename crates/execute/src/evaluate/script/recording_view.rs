//! The view of a speculative script, which records the keys that are read.

use super::speculation::LongScript;
use crate::base::limits::Limits;
use crate::evaluate::snapshot_view::SnapshotView;
use crate::local_store::LocalStore;
use bytes::Bytes;
use hashbrown::HashMap;
use kvorum_catalog::version::Feature;
use kvorum_model::{
    Effect, Effects, ElementKey, ElementRange, Hints, Label, Meta, Record, Reply, ScriptCall, StagedView,
    Stop, TAG_STRING, View, ViewSettings, Visit, incarnation_in, no_scripts,
};
use std::cell::{Cell, RefCell};

/// The keys that a script has read, with their versions. `None` means that a key was absent.
#[derive(Default)]
pub(super) struct Reads {
    versions: HashMap<Vec<u8>, Option<u64>, foldhash::fast::FixedState>,
    key_bytes: u64,
    is_incomplete: bool,
}

impl Reads {
    /// Returns whether the script has read too many keys to compare them one by one. None is recorded then.
    pub(super) fn is_incomplete(&self) -> bool {
        self.is_incomplete
    }

    pub(super) fn may_include(&self, key: &[u8]) -> bool {
        self.is_incomplete || self.versions.contains_key(key)
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.versions.keys().map(Vec::as_slice)
    }

    pub(super) fn versions(&self) -> impl Iterator<Item = (&[u8], Option<u64>)> {
        self.versions.iter().map(|(key, version)| (key.as_slice(), *version))
    }

    fn note(&mut self, key: &[u8], version: Option<u64>, limits: &Limits) {
        if self.may_include(key) {
            return;
        }
        self.versions.insert(key.to_vec(), version);
        self.key_bytes += key.len() as u64;
        if self.versions.len() > limits.thresholds.validated_keys || self.key_bytes > limits.batch_bytes_max {
            *self = Reads { is_incomplete: true, ..Reads::default() };
        }
    }
}

/// A snapshot with the earlier writes of the script's transaction.
pub(super) struct RecordingView<'s> {
    local: &'s LocalStore,
    script: &'s LongScript,
    state: StagedView<'s, 'static>,
    reads: RefCell<Reads>,
    needs_latches: Cell<bool>,
}

impl<'s> RecordingView<'s> {
    pub(super) fn new(local: &'s LocalStore, script: &'s LongScript, stored: &'s SnapshotView<'s>) -> Self {
        let state = StagedView { below: stored, effects: &script.earlier, seed: script.seed, scripts: None };
        RecordingView { local, script, state, reads: RefCell::default(), needs_latches: Cell::new(false) }
    }

    /// Returns whether the script has used something that only an evaluation under the latches knows: the versions
    /// of its writes, or the elements that its transaction has changed.
    pub(super) fn needs_latches(&self) -> bool {
        self.needs_latches.get()
    }

    pub(super) fn into_reads(self) -> Reads {
        self.reads.into_inner()
    }

    /// Returns the view in which a key is read. A script that needs the latches goes on over the stored state, although
    /// its result is discarded. That brings its keys into the caches, and each miss would restart it under the latches.
    fn view_of(&self, key: &[u8]) -> &dyn View {
        if let Some(Effect::Put { value, tag, .. }) = self.script.earlier.get(key)
            && *tag != TAG_STRING
            && incarnation_in(value.as_slice()).is_some()
        {
            self.needs_latches.set(true);
            return self.state.below;
        }
        &self.state
    }

    fn note(&self, key: &[u8], version: Option<u64>) {
        self.reads.borrow_mut().note(key, version, &self.local.limits);
    }
}

impl View for RecordingView<'_> {
    fn settings(&self) -> ViewSettings {
        self.state.settings()
    }

    fn expiry_time(&self, now_ms: u64) -> u64 {
        self.state.expiry_time(now_ms)
    }

    fn get(&self, key: &[u8]) -> Result<Option<Record>, Stop> {
        let found = self.view_of(key).get(key)?;
        self.note(key, found.as_ref().map(|found| found.version));
        Ok(found)
    }

    fn meta(&self, key: &[u8]) -> Result<Option<Meta>, Stop> {
        let found = self.view_of(key).meta(key)?;
        self.note(key, found.as_ref().map(|found| found.version));
        Ok(found)
    }

    fn note_expired(&self, last_ms: u64) {
        self.state.note_expired(last_ms);
    }

    fn element(&self, key: &ElementKey<'_>) -> Result<Option<Bytes>, Stop> {
        self.state.below.element(key)
    }

    fn elements(&self, range: &ElementRange<'_>, each: Visit<'_>) -> Result<(), Stop> {
        self.state.below.elements(range, each)
    }

    fn shard(&self, key: &[u8]) -> u16 {
        self.state.shard(key)
    }

    fn next_version(&self, key: &[u8]) -> u64 {
        self.state.next_version(key)
    }

    fn expose_versions(&self) {
        self.needs_latches.set(true);
    }

    fn has_all_slots(&self) -> Result<bool, Stop> {
        if self.script.has_all_shards() || !self.local.has(Feature::CrossGroupTransactions) {
            Ok(self.script.has_all_shards())
        } else {
            Err(Stop::WouldRead)
        }
    }

    fn seed(&self) -> u64 {
        self.script.seed
    }

    fn accesses(&self, key: &[u8]) -> Result<u64, Stop> {
        self.state.accesses(key)
    }

    fn expired(&self, key: &[u8]) -> Result<Option<Record>, Stop> {
        self.state.expired(key)
    }

    fn label(&self, key: &[u8]) -> Label {
        self.state.label(key)
    }

    fn run_script(&self, _: &ScriptCall<'_>, _: u64, _: &mut Effects<'_>) -> Result<Reply, Stop> {
        Err(no_scripts())
    }
}

impl Hints for RecordingView<'_> {}
