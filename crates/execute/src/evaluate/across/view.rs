//! The stored state of a namespace, as one command of a batch sees it.

use super::changes::element_write;
use super::groups::{Groups, unexpected};
use super::lookups::Lookups;
use super::query::MemberRead;
use super::query::{Query, QueryResult, StoredEntry};
use crate::base::commit_records::{ElementWrite, user_lock};
use crate::evaluate::long::memory::CommandMemory;
use bytes::Bytes;
use kvorum_catalog::keys::{shard_of, user_key};
use kvorum_catalog::{NamespaceId, ShardId};
use kvorum_commit::{GrantId, SERIAL_MAX};
use kvorum_model::{Anchor, CommandSpec};
use kvorum_model::{
    Effects, ElementChanges, ElementKey, ElementRange, Hints, Incarnation, Label, Meta, Record, Reply,
    ScriptCall, Staging, Stop, ValueType, View, ViewSettings, Visit, no_scripts, rest_of,
};
use kvorum_sync::Epoch;
use std::cell::RefCell;

/// The number of elements in the first page of a range, and the factor by which each further page grows. Many
/// commands stop after a few elements.
const FIRST_PAGE: usize = 64;
const PAGE_GROWTH: usize = 16;

/// Reads a namespace from the leaders of its groups.
pub(super) struct GroupsView<'v> {
    pub(super) groups: &'v Groups<'v>,
    pub(super) namespace: NamespaceId,
    settings: ViewSettings,
    ignores_expiry: bool,
    lookups: RefCell<Lookups>,
    pub(super) memory: CommandMemory<'v>,
}

impl<'v> GroupsView<'v> {
    pub(super) fn new(groups: &'v Groups<'v>, namespace: NamespaceId) -> GroupsView<'v> {
        GroupsView {
            groups,
            namespace,
            settings: groups.local.limits.view_settings(),
            ignores_expiry: false,
            lookups: RefCell::default(),
            memory: CommandMemory::new(groups.local),
        }
    }

    pub(super) fn for_command(self, spec: &CommandSpec) -> GroupsView<'v> {
        let settings = self.groups.local.limits.settings_of(spec);
        GroupsView { settings, ignores_expiry: spec.ignores_expiry(), ..self }
    }

    fn shard_of(&self, key: &[u8]) -> ShardId {
        shard_of(self.namespace, key)
    }

    /// Records the use of a key. If it is not locked, the command continues as a dry run, which only finds the keys to
    /// lock for its next run. A read of an earlier state makes no dry run.
    pub(super) fn use_key(&self, key: &[u8]) -> Result<(), Stop> {
        let shard = self.shard_of(key);
        let lock = user_lock(key);
        if self.groups.is_locked(shard, lock) || !self.groups.reads_present() {
            return self.groups.use_key(self.namespace, shard, lock);
        }

        self.groups.discovery.borrow_mut().add(self.namespace, key);
        Ok(())
    }

    pub(super) fn entry(&self, key: &[u8], with_value: bool) -> Result<StoredEntry, Stop> {
        self.use_key(key)?;
        self.groups.user_entry((self.shard_of(key), user_key(key).into()), with_value)
    }

    /// Returns the shard of a large collection. A dry run ends here unless the collection is locked, because its elements
    /// might not match its metadata.
    fn locked_shard(&self, owner: &[u8]) -> Result<ShardId, Stop> {
        let shard = self.shard_of(owner);
        if self.groups.is_dry_run() && !self.groups.is_locked(shard, user_lock(owner)) {
            Err(Stop::WouldRead)
        } else {
            Ok(shard)
        }
    }

    fn may_use_indexes(&self) -> bool {
        self.groups.reads_present() && !self.groups.has_staged.get()
    }

    /// Asks the leader of a collection for a read of `range`, through its indexes if they apply. Without them there is no
    /// anchor (an indexed member near a rank), so that read is answered without a query.
    fn read_range(&self, range: &ElementRange<'_>, read: MemberRead) -> Result<QueryResult, Stop> {
        let shard = self.locked_shard(range.owner())?;
        let (low, high) = bounds(range);

        // The leader uses its indexes under its latch, which a long read must not hold.
        let is_indexed = match read {
            MemberRead::Page { limit, .. } => {
                (range.is_by_score() || range.is_pending()) && limit as usize <= FIRST_PAGE * PAGE_GROWTH
            }
            MemberRead::Count | MemberRead::Anchor { .. } => range.is_by_score(),
        };
        let query = if is_indexed && self.may_use_indexes() {
            Some(Query::Members { owner: Bytes::copy_from_slice(range.owner()), low, high, read })
        } else {
            read.without_index(low, high)
        };

        match query {
            Some(query) => self.groups.query(shard, query),
            None => Ok(QueryResult::Anchor { anchor: None }),
        }
    }

    pub(super) fn is_live(&self, entry: &StoredEntry) -> bool {
        entry.exists && (self.ignores_expiry || !self.groups.is_expired_in(self.namespace, entry.expires_at))
    }

    /// Has the leader store a piece of a new large collection under the user key `owner`, and returns the version of that
    /// write. A piece without elements begins the collection.
    fn stage(&self, owner: &[u8], elements: Vec<ElementWrite>) -> Result<u64, Stop> {
        self.groups.stop_if_dry_run()?;
        self.groups.has_staged.set(true);
        // An element of the new collection may have been found absent before.
        self.groups.forget_entries();
        let shard = self.shard_of(owner);
        self.lookups.borrow_mut().forget(shard);

        let query = Query::Stage { owner: Bytes::copy_from_slice(owner), elements };
        number(&self.groups.query(shard, query)?)
    }

    /// Passes the elements of `range` to `visit` until it breaks, and fetches them from the leader in pages of growing
    /// size.
    fn visit(&self, range: &ElementRange<'_>, visit: Visit<'_>) -> Result<(), Stop> {
        let (mut low, mut high) = bounds(range);
        let is_backward = range.is_backward();
        let mut left = range.elements_max();
        // A command that asks for a moderate number of elements usually reads all of them.
        let mut page = if left <= FIRST_PAGE * PAGE_GROWTH { left } else { FIRST_PAGE };

        while left > 0 && low < high {
            let read = MemberRead::Page { is_backward, limit: page.min(left) as u64 };
            let QueryResult::Elements { entries, is_complete } =
                self.read_range(&range.within(&low, &high), read)?
            else {
                return Err(unexpected());
            };

            let visited = entries.iter().try_for_each(|(key, value)| visit(rest_of(key), &value.into()));
            if visited.is_break() || is_complete {
                break;
            }

            match entries.last() {
                Some((last, _)) if is_backward => high = last.clone(),
                // Appending a zero byte gives the smallest key after `last`.
                Some((last, _)) => low = [last, &[0][..]].concat().into(),
                None => break,
            }
            left = left.saturating_sub(entries.len());
            page = page.saturating_mul(PAGE_GROWTH);
        }
        Ok(())
    }
}

fn number(result: &QueryResult) -> Result<u64, Stop> {
    if let QueryResult::Number { number } = result { Ok(*number) } else { Err(unexpected()) }
}

fn bounds(range: &ElementRange<'_>) -> (Bytes, Bytes) {
    let (low, high) = range.bounds();
    (Bytes::copy_from_slice(low), Bytes::copy_from_slice(high))
}

fn record(StoredEntry { version, value, expires_at, value_type, .. }: StoredEntry) -> Record {
    Record { version, value: value.unwrap_or_default(), expires_at, value_type }
}

impl Staging for GroupsView<'_> {
    fn short_elements_max(&self) -> usize {
        self.groups.local.limits.short_elements_max
    }

    fn begin(&self, owner: &[u8]) -> Result<Incarnation, Stop> {
        self.memory.begin_staging(owner);
        Ok(Incarnation::new(self.stage(owner, Vec::new())?, 0))
    }

    fn write(&self, owner: &[u8], piece: &ElementChanges<'_>) -> Result<(), Stop> {
        self.settings().write_limits.check_batch(piece.batch_bytes())?;
        self.memory.note_staged_piece(owner, piece.batch_bytes());

        let elements = piece.iter().map(|(key, change)| element_write(key, change)).collect();
        self.stage(owner, elements).map(drop)
    }
}

impl View for GroupsView<'_> {
    fn settings(&self) -> ViewSettings {
        self.settings
    }

    fn expiry_time(&self, now_ms: u64) -> u64 {
        let now_ms = if self.ignores_expiry { 0 } else { now_ms };
        self.groups.local.namespaces.expiry_time(self.namespace.id(), now_ms)
    }

    fn get(&self, key: &[u8]) -> Result<Option<Record>, Stop> {
        let entry = self.entry(key, true)?;
        Ok(self.is_live(&entry).then(|| record(entry)))
    }

    fn meta(&self, key: &[u8]) -> Result<Option<Meta>, Stop> {
        let entry = self.entry(key, false)?;
        Ok(self.is_live(&entry).then_some(Meta {
            version: entry.version,
            expires_at: entry.expires_at,
            value_type: entry.value_type,
        }))
    }

    fn note_expired(&self, last_ms: u64) {
        // This records that the batch relies on the expiry.
        self.groups.is_expired(Some(last_ms));
    }

    fn element(&self, key: &ElementKey<'_>) -> Result<Option<Bytes>, Stop> {
        self.lookups.borrow_mut().get(self.groups, self.locked_shard(key.owner())?, key.tree_key())
    }

    fn elements(&self, range: &ElementRange<'_>, each: Visit<'_>) -> Result<(), Stop> {
        self.memory.visit_and_account(each, || Ok(()), |each| self.visit(range, each))
    }

    fn shard(&self, key: &[u8]) -> u16 {
        self.shard_of(key).index
    }

    /// Returns the id of the group's lock, which is unique in the shard and above all of its versions.
    fn next_version(&self, key: &[u8]) -> u64 {
        let in_dry_run = GrantId::new(Epoch::ZERO, SERIAL_MAX + 1);
        self.groups.of(self.shard_of(key)).map_or(in_dry_run, |(_, group)| group.grant).version()
    }

    fn has_all_slots(&self) -> Result<bool, Stop> {
        Ok(true)
    }

    fn idle_ms(&self, _key: &[u8]) -> Result<u64, Stop> {
        // Only the leader of the key sees all of its uses.
        Ok(0)
    }

    fn accesses(&self, key: &[u8]) -> Result<u64, Stop> {
        Ok(self.groups.local.accesses.of(self.groups.local.time.now(), self.namespace, key))
    }

    fn expose_versions(&self) {}

    /// Each command has a view on top of this one, with its own seed.
    fn seed(&self) -> u64 {
        0
    }

    /// Returns the record of a key that has expired but is still stored. Its value is fetched only for a hash.
    fn expired(&self, key: &[u8]) -> Result<Option<Record>, Stop> {
        let entry = self.entry(key, false)?;
        if !self.groups.is_expired_in(self.namespace, entry.expires_at) {
            return Ok(None);
        }

        let with_value = entry.value_type == ValueType::Hash;
        Ok(Some(record(self.entry(key, with_value)?)))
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
        let (low, high) = range.bounds();
        let count = if low < high { number(&self.read_range(range, MemberRead::Count)?)? } else { 0 };
        Ok(Some(count.min(range.elements_max() as u64)))
    }

    fn anchor(&self, range: &ElementRange<'_>, rank: u64) -> Result<Option<Anchor>, Stop> {
        match self.read_range(range, MemberRead::Anchor { rank })? {
            QueryResult::Anchor { anchor } => Ok(anchor.map(|(key, before)| (key[..].into(), before))),
            _ => Err(unexpected()),
        }
    }

    fn anchored_every(&self) -> Option<usize> {
        let every = self.groups.local.ranks.every()?;
        if self.may_use_indexes() { usize::try_from(every).ok() } else { None }
    }
}
