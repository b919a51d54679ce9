//! The stored state of a namespace, as the commands of a run see it. Each use of a key enters the run's footprint.
//!
//! Reads may block here, so [`Stop::WouldRead`] means that the run is interrupted.

use super::basis::GroupState;
use super::run::UnitRun;
use crate::base::commit_records::user_lock;
use crate::evaluate::disk::pending_read::PendingRead;
use crate::evaluate::script::time_limit::Holder;
use crate::evaluate::snapshot_view::{failed, first_expiry, visit_elements};
use bytes::Bytes;
use kvorum_catalog::keys::{shard_of, with_user_key};
use kvorum_catalog::{NamespaceId, ShardRange};
use kvorum_commit::Contact;
use kvorum_engine::{Found, FoundKind, FoundVersion, Tree, View as TreeView};
use kvorum_model::{
    CommandSpec, Effects, ElementKey, ElementRange, Label, Meta, Record, Reply, ScriptCall, Stop, ValueType,
    View, ViewSettings, Visit, expired_since, incarnation_of, no_scripts,
};

/// The size up to which a value is copied, so that it does not keep its whole block in memory.
const COPIED_BYTES_MAX: usize = 4 << 10;

pub(super) struct UnitView<'v> {
    pub(super) run: &'v UnitRun<'v>,
    pub(super) namespace: NamespaceId,
    expiry_ms: u64,
    settings: ViewSettings,
}

impl<'v> UnitView<'v> {
    pub(super) fn new(run: &'v UnitRun<'v>, namespace: NamespaceId, spec: &CommandSpec) -> UnitView<'v> {
        let now_ms = if spec.ignores_expiry() { 0 } else { run.basis.now_ms };
        let expiry_ms = run.local.namespaces.expiry_time(namespace.id(), now_ms);
        let settings = run.local.limits.settings_of(spec);
        UnitView { run, namespace, expiry_ms, settings }
    }

    /// Records the use of a key, and holds it from now on. If the run may write, later writes of the key are detected,
    /// and one since the snapshot outdates the run. Stops the run if the key is in another group or a transaction across
    /// groups is writing it.
    pub(super) fn use_key(&self, key: &[u8]) -> Result<(), Stop> {
        let UnitRun { local, footprint, .. } = self.run;
        let shard = shard_of(self.namespace, key);
        if !self.run.unit.reaches(shard.into()) {
            return Err(self.leave_group());
        }

        let group = self.run.basis.group(shard).ok_or(Stop::WouldRead)?;
        self.check_locks(group, Some(key))?;
        footprint.borrow_mut().shards.insert(shard);
        if !self.run.may_write || footprint.borrow().covers(self.namespace, key) {
            return self.stop_if_abandoned();
        }

        self.run.hold.add(key);
        let mut writer = local.shard(group.shards.first).ok_or(Stop::WouldRead)?.latch();
        let read = PendingRead::begin(local, group.shards.first, key, &mut writer.pending_reads);
        let has_writes = writer.pending_reads.write_count() != group.write_count;
        drop(writer);

        // Writes are detected only from now on. An earlier one shows as a version that differs from the snapshot's.
        let is_outdated = has_writes
            && self.live_version(key, &TreeView::newest())? != self.live_version(key, &self.snapshot())?;
        let mut footprint = footprint.borrow_mut();
        footprint.is_outdated |= is_outdated;

        let (count, bytes) = footprint.add(self.namespace, read);
        // Too many keys cannot be compared under the latches, so any write to the run's shards then outdates it.
        footprint.has_all_keys =
            count > local.limits.thresholds.validated_keys || bytes > local.limits.batch_bytes_max;
        Ok(())
    }

    /// Records the use of all keys. They are not held, because most such units only read. Stops the run if some are in
    /// another group, or if a transaction across groups is writing any.
    pub(super) fn use_all(&self) -> Result<(), Stop> {
        let shards = ShardRange::all_of(self.namespace);
        if !self.run.unit.reaches(shards) {
            return Err(self.leave_group());
        }

        self.run.footprint.borrow_mut().has_all_keys = true;
        self.run.footprint.borrow_mut().shards.extend(shards.iter());
        for group in &self.run.basis.groups {
            self.check_locks(group, None)?;
        }
        Ok(())
    }

    /// Stops the run, so that the gateway node repeats the unit across groups.
    fn leave_group(&self) -> Stop {
        self.run.footprint.borrow_mut().leaves_group = true;
        Stop::WouldRead
    }

    /// Stops the run if its snapshot may lack the write of a committed transaction across groups. Any lock on `key`, or on
    /// some key for `None`, is also recorded in the footprint.
    fn check_locks(&self, group: &GroupState, key: Option<&[u8]>) -> Result<(), Stop> {
        let contact = group.locks.as_ref().map_or(Contact::Free, |locks| locks.contact(key.map(user_lock)));
        if contact != Contact::Free {
            self.run.footprint.borrow_mut().locked_key = Some(key.map(<[u8]>::to_vec));
        }
        if contact == Contact::Written { Err(Stop::WouldRead) } else { Ok(()) }
    }

    fn stop_if_abandoned(&self) -> Result<(), Stop> {
        if self.run.is_abandoned() { Err(Stop::WouldRead) } else { Ok(()) }
    }

    /// Records that the reply relies on the time `expired_ms` having been reached.
    pub(super) fn rely_on_expiry(&self, expired_ms: Option<u64>) {
        let mut footprint = self.run.footprint.borrow_mut();
        footprint.expired_ms = footprint.expired_ms.max(expired_ms);
    }

    /// Returns whether a value that expires at `expires_at` exists. `first_ms` includes the expiry of its fields. It
    /// records the expiry that the run relies on, or else the earliest time at which something that it has seen alive
    /// expires.
    fn is_live(&self, expires_at: Option<u64>, first_ms: Option<u64>) -> bool {
        let expired_ms = expired_since(expires_at, self.expiry_ms);
        self.rely_on_expiry(expired_ms);

        if expired_ms.is_none()
            && let Some(first_ms) = first_ms
        {
            // Behind a field that has expired, the next one may be due at any time.
            let first_ms = first_ms.max(self.expiry_ms);
            let earliest = &mut self.run.footprint.borrow_mut().first_expiry_ms;
            *earliest = Some(earliest.map_or(first_ms, |earliest| earliest.min(first_ms)));
        }
        expired_ms.is_none()
    }

    pub(super) fn snapshot(&self) -> TreeView<'v> {
        TreeView::newest().of(&self.run.basis.snapshot)
    }

    pub(super) fn tree(&self, key: &[u8]) -> Option<&'v Tree> {
        self.run.local.tree(shard_of(self.namespace, key))
    }

    fn entry(&self, key: &[u8], view: &TreeView<'_>) -> Result<Option<FoundVersion>, Stop> {
        let Some(tree) = self.tree(key) else { return Ok(None) };
        let found = with_user_key(key, |key| tree.version_of(key, view)).map_err(failed)?;
        tree.check_not_dropped().map_err(failed)?;
        Ok(found)
    }

    /// Compaction may drop a tombstone or an expired value at any time, so these have no version.
    fn live_version(&self, key: &[u8], view: &TreeView<'_>) -> Result<Option<u64>, Stop> {
        let value = self.entry(key, view)?.filter(|found| found.kind == FoundKind::Value);
        let live = value.filter(|found| expired_since(found.expires_at, self.expiry_ms).is_none());
        Ok(live.map(|found| found.version))
    }

    /// Reads the value under `tree_key` from the tree of the user key `owner`, even if it has expired. A small value is
    /// copied, so that it does not pin its block, and a large one counts towards the run's memory.
    fn value(&self, owner: &[u8], tree_key: &[u8], view: &TreeView<'_>) -> Result<Option<Found>, Stop> {
        let Some(tree) = self.tree(owner) else { return Ok(None) };
        let mut found = tree.get(tree_key, view).map_err(failed)?.filter(Found::is_value);
        tree.check_not_dropped().map_err(failed)?;

        match &mut found {
            Some(Found { value, .. }) if value.len() <= COPIED_BYTES_MAX => {
                *value = Bytes::copy_from_slice(value);
            }
            Some(Found { value, .. }) => self.run.memory.grow(value.len() as u64),
            None => {}
        }
        Ok(found)
    }

    /// Returns the stored value of a key, even if it has expired.
    pub(super) fn stored(&self, key: &[u8]) -> Result<Option<Found>, Stop> {
        with_user_key(key, |tree_key| self.value(key, tree_key, &self.snapshot()))
    }

    pub(super) fn is_staged(&self, owner: &[u8], tree_key: &[u8]) -> bool {
        let staged = self.run.staged.borrow();
        !staged.is_empty()
            && incarnation_of(tree_key)
                .is_some_and(|id| staged.contains(&(shard_of(self.namespace, owner), id)))
    }

    /// Returns the view in which an element is read. The run's own staged collections are newer than its snapshot.
    fn view_of(&self, owner: &[u8], tree_key: &[u8]) -> TreeView<'v> {
        if self.is_staged(owner, tree_key) { TreeView::newest() } else { self.snapshot() }
    }

    pub(super) fn visit(&self, range: &ElementRange<'_>, visit: Visit<'_>) -> Result<(), Stop> {
        self.stop_if_abandoned()?;
        let Some(tree) = self.tree(range.owner()) else { return Ok(()) };
        let Some(range) = self.without_empty_start(range)? else { return Ok(()) };
        visit_elements(tree, &self.view_of(range.owner(), range.bounds().0), &range, visit)
    }
}

fn record(Found { version, value, expires_at, tag, .. }: Found) -> Record {
    Record { version, value, expires_at, value_type: ValueType::from_tag(tag) }
}

impl View for UnitView<'_> {
    fn settings(&self) -> ViewSettings {
        self.settings
    }

    fn expiry_time(&self, now_ms: u64) -> u64 {
        now_ms.min(self.expiry_ms)
    }

    fn get(&self, key: &[u8]) -> Result<Option<Record>, Stop> {
        self.use_key(key)?;
        let live = self.stored(key)?.filter(|found| self.is_live(found.expires_at, first_expiry(found)));
        Ok(live.map(record))
    }

    /// Returns the metadata of a key that is live in the run's snapshot, and records the use of the key and its expiry.
    fn meta(&self, key: &[u8]) -> Result<Option<Meta>, Stop> {
        self.use_key(key)?;
        let value = self.entry(key, &self.snapshot())?.filter(|found| found.kind == FoundKind::Value);
        let live = value.filter(|found| self.is_live(found.expires_at, found.expires_at));
        Ok(live.map(|FoundVersion { version, expires_at, tag, .. }| Meta {
            version,
            expires_at,
            value_type: ValueType::from_tag(tag),
        }))
    }

    /// Returns the record of a key that is stored but has expired, and counts the expiry. Only a hash comes with its
    /// value.
    fn expired(&self, key: &[u8]) -> Result<Option<Record>, Stop> {
        self.use_key(key)?;
        let value = self.entry(key, &self.snapshot())?.filter(|found| found.kind == FoundKind::Value);
        let Some(FoundVersion { version, expires_at, tag, .. }) = value else { return Ok(None) };
        if self.is_live(expires_at, None) {
            return Ok(None);
        }

        self.run.local.timings.expired.found(shard_of(self.namespace, key), key, version);
        match ValueType::from_tag(tag) {
            ValueType::Hash => Ok(self.stored(key)?.map(record)),
            _ => Ok(Some(Record {
                version,
                value: Bytes::new(),
                expires_at,
                value_type: ValueType::from_tag(tag),
            })),
        }
    }

    fn note_expired(&self, last_ms: u64) {
        self.rely_on_expiry(expired_since(Some(last_ms), self.expiry_ms));
    }

    fn element(&self, key: &ElementKey<'_>) -> Result<Option<Bytes>, Stop> {
        let view = self.view_of(key.owner(), key.tree_key());
        Ok(self.value(key.owner(), key.tree_key(), &view)?.map(|found| found.value))
    }

    fn elements(&self, range: &ElementRange<'_>, each: Visit<'_>) -> Result<(), Stop> {
        self.run.memory.visit_and_account(each, || self.stop_if_abandoned(), |each| self.visit(range, each))
    }

    fn shard(&self, key: &[u8]) -> u16 {
        shard_of(self.namespace, key).index
    }

    fn next_version(&self, key: &[u8]) -> u64 {
        self.run.basis.group(shard_of(self.namespace, key)).map_or(0, |group| group.next_version)
    }

    fn expose_versions(&self) {
        self.run.footprint.borrow_mut().uses_versions = true;
    }

    /// Stops the run if some keys are in another replica group. The gateway node then repeats it across groups.
    fn has_all_slots(&self) -> Result<bool, Stop> {
        if self.run.unit.reaches(ShardRange::all_of(self.namespace)) {
            return Ok(true);
        }
        Err(self.leave_group())
    }

    /// Each command has a view on top of this one, with its own seed.
    fn seed(&self) -> u64 {
        0
    }

    /// Returns `Stable` if the key's entry was committed at the run's snapshot, and otherwise `New`.
    fn label(&self, key: &[u8]) -> Label {
        let committed =
            self.run.basis.group(shard_of(self.namespace, key)).map_or(0, |group| group.committed_version);
        match self.entry(key, &self.snapshot()) {
            Ok(found) if found.is_none_or(|found| found.version <= committed) => Label::Stable,
            _ => Label::New,
        }
    }

    fn idle_ms(&self, key: &[u8]) -> Result<u64, Stop> {
        Ok(self.run.local.idle_ms(self.namespace, key, None))
    }

    fn accesses(&self, key: &[u8]) -> Result<u64, Stop> {
        Ok(self.run.local.accesses.of(self.run.basis.now_ms, self.namespace, key))
    }

    fn run_script(&self, _: &ScriptCall<'_>, _: u64, _: &mut Effects<'_>) -> Result<Reply, Stop> {
        Err(no_scripts())
    }
}
