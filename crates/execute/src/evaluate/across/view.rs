//! The stored state of a namespace, as one command of a batch sees it.

use super::changes::element_write;
use super::groups::{Groups, unexpected};
use super::lookups::Lookups;
use super::query::{Query, QueryResult, StoredEntry};
use crate::base::commit_records::{ElementWrite, user_lock};
use crate::evaluate::long::memory::CommandMemory;
use bytes::Bytes;
use kvorum_catalog::keys::{shard_of, user_key};
use kvorum_catalog::{NamespaceId, ShardId};
use kvorum_model::{
    Effects, ElementChanges, ElementKey, ElementRange, Hints, Incarnation, Label, Meta, Record, Reply,
    ScriptCall, Staging, Stop, TAG_HASH, View, ViewSettings, Visit, no_scripts, rest_of,
};
use std::cell::RefCell;

/// The number of elements in the first page of a range, and the factor by which each further page grows. Many
/// commands stop after a few elements.
const FIRST_PAGE: usize = 64;
const PAGE_GROWTH: usize = 16;

/// Reads a namespace from the leaders of its groups.
pub(super) struct GroupsView<'v> {
    pub(super) groups: &'v Groups<'v>,
    pub(super) namespace: NamespaceId,
    lookups: RefCell<Lookups>,
    pub(super) memory: CommandMemory<'v>,
}

impl<'v> GroupsView<'v> {
    pub(super) fn new(groups: &'v Groups<'v>, namespace: NamespaceId) -> GroupsView<'v> {
        GroupsView {
            groups,
            namespace,
            lookups: RefCell::default(),
            memory: CommandMemory::new(groups.local),
        }
    }

    fn shard_of(&self, key: &[u8]) -> ShardId {
        shard_of(self.namespace, key)
    }

    /// See [`Groups::use_key`].
    pub(super) fn use_key(&self, key: &[u8]) -> Result<(), Stop> {
        self.groups.use_key(self.namespace, self.shard_of(key), user_lock(key))
    }

    pub(super) fn entry(&self, key: &[u8], with_value: bool) -> Result<StoredEntry, Stop> {
        self.groups.locked_entry(self.namespace, (self.shard_of(key), user_key(key).into()), with_value)
    }

    pub(super) fn is_live(&self, entry: &StoredEntry) -> bool {
        entry.exists && !self.groups.is_expired_in(self.namespace, entry.expires_at)
    }

    fn number(&self, key: &[u8], query: Query) -> Result<u64, Stop> {
        match self.groups.query(self.shard_of(key), query)? {
            QueryResult::Number { number } => Ok(number),
            _ => Err(unexpected()),
        }
    }

    fn stage(&self, owner: &[u8], elements: Vec<ElementWrite>) -> Result<u64, Stop> {
        // An element of the new collection may have been found absent before.
        self.groups.forget_entries();
        self.lookups.borrow_mut().forget(self.shard_of(owner));
        self.number(owner, Query::Stage { owner: Bytes::copy_from_slice(owner), elements })
    }

    fn visit(&self, range: &ElementRange<'_>, each: Visit<'_>) -> Result<(), Stop> {
        let ((mut low, mut high), is_backward) = (bounds(range), range.is_backward());
        let mut left = range.elements_max();
        // A command that asks for a moderate number of elements usually reads all of them.
        let mut page = if left <= FIRST_PAGE * PAGE_GROWTH { left } else { FIRST_PAGE };
        while left > 0 && low < high {
            let query = Query::Elements {
                low: low.clone(),
                high: high.clone(),
                is_backward,
                limit: page.min(left) as u64,
            };
            let QueryResult::Elements { entries, is_complete } =
                self.groups.query(self.shard_of(range.owner()), query)?
            else {
                return Err(unexpected());
            };
            let visited = entries.iter().try_for_each(|(key, value)| each(rest_of(key), value));
            match entries.last().filter(|_| visited.is_continue() && !is_complete) {
                Some((last, _)) if is_backward => high = last.clone(),
                Some((last, _)) => low = [last, &[0][..]].concat().into(),
                None => break,
            }
            (left, page) = (left.saturating_sub(entries.len()), page.saturating_mul(PAGE_GROWTH));
        }
        Ok(())
    }
}

fn bounds(range: &ElementRange<'_>) -> (Bytes, Bytes) {
    let (low, high) = range.bounds();
    (Bytes::copy_from_slice(low), Bytes::copy_from_slice(high))
}

fn record(StoredEntry { version, value, expires_at, tag, .. }: StoredEntry) -> Record {
    Record { version, value: value.unwrap_or_default(), expires_at, tag }
}

impl Staging for GroupsView<'_> {
    fn short_elements_max(&self) -> usize {
        self.groups.local.limits.short_elements_max
    }

    fn begin(&self, owner: &[u8]) -> Result<Incarnation, Stop> {
        Ok(Incarnation::new(self.stage(owner, Vec::new())?, 0))
    }

    fn write(&self, owner: &[u8], piece: &ElementChanges<'_>) -> Result<(), Stop> {
        self.settings().write_limits.check_batch(piece.batch_bytes())?;
        self.memory.staged(piece.batch_bytes());
        self.stage(owner, piece.iter().map(|(key, change)| element_write(key, change)).collect()).map(drop)
    }
}

impl View for GroupsView<'_> {
    fn settings(&self) -> ViewSettings {
        self.groups.local.limits.view_settings()
    }

    fn expiry_time(&self, now_ms: u64) -> u64 {
        self.groups.local.namespaces.expiry_time(self.namespace.id(), now_ms)
    }

    fn get(&self, key: &[u8]) -> Result<Option<Record>, Stop> {
        Ok(Some(self.entry(key, true)?).filter(|entry| self.is_live(entry)).map(record))
    }

    fn meta(&self, key: &[u8]) -> Result<Option<Meta>, Stop> {
        let entry = self.entry(key, false)?;
        Ok(self.is_live(&entry).then_some(Meta {
            version: entry.version,
            expires_at: entry.expires_at,
            tag: entry.tag,
        }))
    }

    fn note_expired(&self, last_ms: u64) {
        self.groups.is_expired(Some(last_ms));
    }

    fn element(&self, key: &ElementKey<'_>) -> Result<Option<Bytes>, Stop> {
        self.lookups.borrow_mut().get(self.groups, self.shard_of(key.owner()), key.tree_key())
    }

    fn elements(&self, range: &ElementRange<'_>, each: Visit<'_>) -> Result<(), Stop> {
        self.visit(range, &mut self.memory.counting(each))
    }

    fn shard(&self, key: &[u8]) -> u16 {
        self.shard_of(key).index
    }

    /// Returns the id of the group's lock, which is unique in the shard and above all of its versions.
    fn next_version(&self, key: &[u8]) -> u64 {
        self.groups.of(self.shard_of(key)).map_or(0, |(_, group)| group.grant.version())
    }

    fn has_all_slots(&self) -> Result<bool, Stop> {
        self.groups.check_all_locked(self.namespace).map(|()| true)
    }

    fn accesses(&self, key: &[u8]) -> Result<u64, Stop> {
        Ok(self.groups.local.accesses.of(self.groups.local.time.now(), self.namespace, key))
    }

    fn expose_versions(&self) {}

    /// Each command has a view on top of this one, with its own seed.
    fn seed(&self) -> u64 {
        0
    }

    fn expired(&self, key: &[u8]) -> Result<Option<Record>, Stop> {
        let entry = self.entry(key, false)?;
        let is_expired = self.groups.is_expired_in(self.namespace, entry.expires_at);
        is_expired.then(|| self.entry(key, entry.tag == TAG_HASH).map(record)).transpose()
    }

    fn label(&self, _key: &[u8]) -> Label {
        Label::Stable
    }

    fn run_script(&self, _: &ScriptCall<'_>, _: u64, _: &mut Effects<'_>) -> Result<Reply, Stop> {
        Err(no_scripts())
    }
}

impl Hints for GroupsView<'_> {
    fn quick_count(&self, range: &ElementRange<'_>) -> Result<Option<u64>, Stop> {
        let (low, high) = bounds(range);
        let count = if low < high { self.number(range.owner(), Query::Count { low, high })? } else { 0 };
        Ok(Some(count.min(range.elements_max() as u64)))
    }
}
