//! openraft's storage for the log and the vote. Writes go to the engine, and reads are served from memory.
//! The log stays short, because it is purged after each snapshot.

use crate::change::{Change, RequestId};
use crate::log_tree::{COMMITTED, LogTree, PURGED, VOTE, damaged, log_key};
use crate::raft::{Entry, LogId, Types, Vote};
use kvorum_engine::{Batch, Durability};
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{EntryPayload, LogIdOptionExt, OptionalSend, RaftLogReader};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use tokio::sync::watch;

/// The maximum number of entries returned by one limited read.
const READ_ENTRIES_MAX: u64 = 64;

/// The maximum total size of the pieces of large changes (to functions or users) in one read for replication,
/// unless a single entry has more. Raft heartbeats are delayed until these entries have arrived.
const READ_BYTES_MAX: usize = 64 << 10;

/// The Raft log. Clones are readers of the same log.
#[derive(Clone)]
pub(crate) struct LogStore {
    log_tree: Arc<LogTree>,
    log: Arc<Mutex<Log>>,
    /// The last entry that the snapshot on disk covers.
    snapshots: watch::Receiver<Option<LogId>>,
    /// Held while a thread waits for appended entries to become durable.
    syncing: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Default)]
struct Log {
    entries: BTreeMap<u64, Entry>,
    purged: Option<LogId>,
    vote: Option<Vote>,
    committed: Option<LogId>,
}

impl Log {
    /// Returns the id of the last committed entry, but only if the log holds that very entry: entries that a
    /// snapshot is replacing need not be committed ones.
    fn last_committed(&self) -> Option<LogId> {
        self.committed.filter(|id| self.entries.get(&id.index).is_some_and(|entry| entry.log_id == *id))
    }
}

/// Identifies a log entry even after a rollback. The log id alone does not, because a leader whose disk was
/// rolled back can assign the same ids again: it can win the same term again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EntryId {
    log_id: LogId,
    proposal: Option<RequestId>,
}

impl EntryId {
    pub(crate) fn of(entry: &Entry) -> EntryId {
        let proposal =
            if let EntryPayload::Normal(proposal) = &entry.payload { Some(proposal.id) } else { None };
        EntryId { log_id: entry.log_id, proposal }
    }
}

impl LogStore {
    /// Loads the Raft log and the vote into memory, skipping purged entries. Fails if the entries are not consecutive.
    /// May block on disk I/O.
    pub(crate) fn open(
        log_tree: Arc<LogTree>,
        snapshots: watch::Receiver<Option<LogId>>,
    ) -> io::Result<LogStore> {
        let purged: Option<LogId> = log_tree.get_json(PURGED)?;

        let mut next_index = None;
        let mut entries = BTreeMap::new();
        for (index, entry) in log_tree.entries::<Entry>()? {
            if purged.is_some_and(|purged| index <= purged.index) {
                continue;
            }
            if next_index.is_some_and(|next_index| index != next_index) || entry.log_id.index != index {
                return Err(damaged(&log_key(index), "the entry that follows the one before"));
            }
            next_index = Some(index + 1);
            entries.insert(index, entry);
        }

        let log =
            Log { entries, purged, vote: log_tree.get_json(VOTE)?, committed: log_tree.get_json(COMMITTED)? };
        Ok(LogStore { log_tree, log: Arc::new(Mutex::new(log)), snapshots, syncing: Arc::default() })
    }

    /// Returns all entries that have not been purged.
    pub(crate) fn entries(&self) -> Vec<Entry> {
        self.log.lock().entries.values().cloned().collect()
    }

    /// Returns the id of the last entry, even if it has been purged.
    pub(crate) fn last_id(&self) -> Option<LogId> {
        let log = self.log.lock();
        log.entries.last_key_value().map(|(_, entry)| entry.log_id).or(log.purged)
    }

    /// Returns the index of the last committed entry.
    pub(crate) fn committed_index(&self) -> Option<u64> {
        self.log.lock().last_committed().map(|id| id.index)
    }

    /// Returns the last committed entry at or below `index`, unless it has been purged.
    pub(crate) fn committed_up_to(&self, index: u64) -> Option<EntryId> {
        let log = self.log.lock();
        let entry = log.entries.get(&index.min(log.last_committed()?.index))?;
        Some(EntryId::of(entry))
    }

    /// Returns whether an entry with the log id of `other`, but with another proposal, is committed.
    pub(crate) fn has_committed_with_id_of(&self, other: EntryId) -> bool {
        let local = self.committed_up_to(other.log_id.index);
        local.is_some_and(|local| local.log_id == other.log_id && local != other)
    }

    /// Returns whether another entry is committed at the index of `other`.
    pub(crate) fn has_committed_instead_of(&self, other: EntryId) -> bool {
        let index = other.log_id.index;
        self.committed_up_to(index).is_some_and(|local| local.log_id.index == index && local != other)
    }

    /// Returns whether a leader whose log contains `id` lacks an entry that is committed on this node.
    /// `vote` is the leader's vote, and `committed_there` is the last entry that it knows to be committed.
    pub(crate) fn contradicts_committed(
        &self,
        vote: &Vote,
        committed_there: Option<LogId>,
        id: &LogId,
    ) -> bool {
        let log = self.log.lock();
        let id_at = |index| log.entries.get(&index).map(|entry| entry.log_id);
        let covers =
            |committed: Option<LogId>| committed.is_some_and(|committed| id.index <= committed.index);

        // The uncommitted entries of a deposed leader may legitimately differ. Raft refuses its calls anyway,
        // because its vote is outdated.
        let is_authoritative = log.vote.is_none_or(|local| *vote >= local) || covers(committed_there);
        is_authoritative && covers(log.last_committed()) && id_at(id.index).is_some_and(|local| local != *id)
    }

    /// Returns whether the log was ever initialized, by this node or another.
    pub(crate) fn has_begun(&self) -> bool {
        let log = self.log.lock();
        !log.entries.is_empty() || log.purged.is_some()
    }
}

/// Returns the total size of an entry's `Change::Piece` changes, which are fragments of a change to functions
/// or users that is too large for one log entry. All other changes are small and are not counted.
fn piece_bytes(entry: &Entry) -> usize {
    let EntryPayload::Normal(proposal) = &entry.payload else { return 0 };
    let of_change = |change: &Change| if let Change::Piece { text, .. } = change { text.len() } else { 0 };
    proposal.changes.iter().map(of_change).sum()
}

impl RaftLogReader<Types> for LogStore {
    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.log.lock().vote)
    }

    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<Entry>> {
        // `BTreeMap::range` would panic on a reversed range.
        let log = self.log.lock();
        let from = log.entries.range((range.start_bound(), Bound::Unbounded));
        Ok(from.take_while(|(index, _)| range.contains(*index)).map(|(_, entry)| entry.clone()).collect())
    }

    /// Returns the first entries of `start..end`, as many as the limits on their number and size allow. The entry
    /// at `start` is returned whatever its size.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let end = end.clamp(start, start.saturating_add(READ_ENTRIES_MAX));
        let log = self.log.lock();
        let mut bytes = 0;
        let fits = |(index, entry): &(&u64, &Entry)| {
            bytes += piece_bytes(entry);
            **index == start || bytes <= READ_BYTES_MAX
        };
        Ok(log.entries.range(start..end).take_while(fits).map(|(_, entry)| entry.clone()).collect())
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let last_log_id = self.last_id();
        Ok(LogState { last_purged_log_id: self.log.lock().purged, last_log_id })
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let mut batch = Batch::new();
        self.log_tree.put_json(&mut batch, VOTE, vote)?;
        self.log_tree.write_synced(&batch).await?;

        self.log.lock().vote = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let mut batch = Batch::new();
        self.log_tree.put_json(&mut batch, COMMITTED, &committed)?;
        // No sync is needed. If a crash loses this write, a node that restarts while all others are down
        // merely has a slightly older cluster map.
        drop(self.log_tree.write(&batch, Durability::Written).await?);

        self.log.lock().committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.log.lock().committed)
    }

    /// Writes the entries and returns without waiting for the sync. `callback` is called once they are durable.
    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let mut batch = Batch::new();
        for entry in &entries {
            self.log_tree.put_json(&mut batch, &log_key(entry.log_id.index), entry)?;
        }

        let began = tokio::time::Instant::now();
        let log_tree = self.log_tree.clone();
        let commit = self.log_tree.write(&batch, Durability::Synced).await?;
        self.log.lock().entries.extend(entries.into_iter().map(|entry| (entry.log_id.index, entry)));

        // A leader goes on appending while its own disk hangs, and those appends must not each block a thread.
        let syncing = Arc::clone(&self.syncing);
        tokio::spawn(async move {
            let _turn = syncing.lock().await;
            callback.io_completed(log_tree.wait_until_durable(commit, began).await);
        });
        Ok(())
    }

    /// Durably deletes all entries after `last_kept`.
    async fn truncate_after(&mut self, last_kept: Option<LogId>) -> io::Result<()> {
        let first_deleted = last_kept.next_index();
        let mut batch = Batch::new();
        {
            let log = self.log.lock();
            for (index, _) in log.entries.range(first_deleted..) {
                self.log_tree.delete(&mut batch, &log_key(*index));
            }
        }

        self.log_tree.write_synced(&batch).await?;
        self.log.lock().entries.split_off(&first_deleted);
        Ok(())
    }

    /// Deletes the entry `log_id` and all earlier ones, once a stored snapshot covers them.
    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        // openraft purges the log while another task still installs the leader's snapshot. A crash between the two
        // would lose the entries after the previous snapshot.
        let covered = self.snapshots.wait_for(|last| *last >= Some(log_id)).await.map(drop);
        covered.map_err(|_| io::Error::other("the state machine has stopped before storing its snapshot"))?;

        let mut batch = Batch::new();
        self.log_tree.put_json(&mut batch, PURGED, &log_id)?;
        {
            let log = self.log.lock();
            for (index, _) in log.entries.range(..=log_id.index) {
                self.log_tree.delete(&mut batch, &log_key(*index));
            }
        }

        // No sync is needed: entries that reappear after a crash are purged again.
        drop(self.log_tree.write(&batch, Durability::Written).await?);

        let mut log = self.log.lock();
        log.entries = log.entries.split_off(&(log_id.index + 1));
        log.purged = Some(log_id);
        Ok(())
    }
}
