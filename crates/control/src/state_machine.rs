//! openraft's state machine. The map is kept in memory, published to all watchers, and made durable by
//! snapshots. After a restart, the entries after the last snapshot are applied again.

use crate::change::{Answers, State};
use crate::log_tree::{LogTree, SNAPSHOT, damaged};
use crate::map::Map;
use crate::raft::{Entry, LogId, Membership, Snapshot, SnapshotMeta, StoredMembership, Types};
use crate::raft_message::SnapshotHeader;
use futures::{Stream, TryStreamExt};
use kvorum_catalog::reach;
use kvorum_catalog::tasks::spawn_blocking;
use kvorum_engine::Batch;
use kvorum_sync::StoreId;
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use std::io;
use std::sync::Arc;
use tokio::sync::watch;

/// The handle of openraft, running with this state machine.
pub(crate) type Raft = openraft::Raft<Types, StateMachine>;

/// The map, with the Raft metadata that describes it.
pub(crate) struct StateMachine {
    log_tree: Arc<LogTree>,
    state: State,
    applied: Option<LogId>,
    membership: StoredMembership,
    maps: watch::Sender<Arc<Map>>,
    stored: Stored,
    snapshots: watch::Receiver<Option<LogId>>,
}

/// The last entry that the snapshot on disk covers. The lock is held while a snapshot is written, so that an
/// older one built in the background cannot replace one from the leader, up to which the log has been purged.
type Stored = Arc<tokio::sync::Mutex<watch::Sender<Option<LogId>>>>;

/// Publishes a map unless a newer one is known.
pub(crate) fn publish(maps: &watch::Sender<Arc<Map>>, map: &Map) {
    maps.send_if_modified(|known| {
        let is_news = map.version >= known.version && **known != *map;
        if is_news {
            *known = Arc::new(map.clone());
        }
        is_news
    });
}

/// Writes a snapshot durably, unless a newer one is already stored. `stored` publishes the last entry that the
/// snapshot on disk covers. Its lock is held throughout, so that an older snapshot cannot overwrite a newer one.
async fn store_snapshot(snapshot: &Snapshot, log_tree: &LogTree, stored: &Stored) -> io::Result<()> {
    let stored = stored.lock().await;
    if *stored.borrow() > snapshot.meta.last_log_id {
        return Ok(());
    }

    let header = serde_json::to_vec(&SnapshotHeader::new(snapshot.meta.clone()))?;
    let length = u32::try_from(header.len()).map_err(io::Error::other)?;
    let mut batch = Batch::new();
    log_tree.put(&mut batch, SNAPSHOT, &[&length.to_le_bytes()[..], &header, &snapshot.snapshot].concat());
    log_tree.write_synced(&batch).await?;

    stored.send_replace(snapshot.meta.last_log_id);
    Ok(())
}

/// Loads the stored snapshot, if there is one. May block on disk I/O.
fn load_snapshot(log_tree: &LogTree) -> io::Result<Option<Snapshot>> {
    let Some(bytes) = log_tree.get(SNAPSHOT)? else { return Ok(None) };

    let split = || {
        let (length, rest) = bytes.split_first_chunk()?;
        rest.split_at_checked(usize::try_from(u32::from_le_bytes(*length)).ok()?)
    };
    let (header, state) = split().ok_or_else(|| damaged(SNAPSHOT, "a header of the stated length"))?;

    let header: SnapshotHeader =
        serde_json::from_slice(header).map_err(|error| damaged(SNAPSHOT, &error.to_string()))?;
    Ok(Some(Snapshot { meta: header.into_meta(), snapshot: state.to_vec() }))
}

impl StateMachine {
    /// Restores the state from the last snapshot, if there is one, and publishes its cluster map to `maps`. May block
    /// on disk I/O.
    pub(crate) fn open(log_tree: Arc<LogTree>, maps: watch::Sender<Arc<Map>>) -> io::Result<StateMachine> {
        let saved = load_snapshot(&log_tree)?;
        let (stored, snapshots) = watch::channel(saved.as_ref().and_then(|saved| saved.meta.last_log_id));
        let mut machine = StateMachine {
            log_tree,
            state: State::default(),
            applied: None,
            membership: StoredMembership::default(),
            maps,
            stored: Arc::new(tokio::sync::Mutex::new(stored)),
            snapshots,
        };

        if let Some(saved) = saved {
            let state = machine.parse_state(&saved.snapshot)?;
            machine.restore_snapshot(&saved.meta, state);
        }
        Ok(machine)
    }

    /// Watches the last entry that the snapshot on disk covers. The channel closes when the state machine stops.
    pub(crate) fn snapshots(&self) -> watch::Receiver<Option<LogId>> {
        self.snapshots.clone()
    }

    /// Returns the map as it would be after these entries. The last ones may be uncommitted, which is good
    /// enough for finding the other nodes.
    pub(crate) fn map_after(&self, entries: Vec<Entry>) -> Map {
        let mut state = self.state.clone();
        let mut voters = None;

        for entry in entries.into_iter().filter(|entry| Some(entry.log_id) > self.applied) {
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(proposal) => drop(state.apply(&proposal)),
                EntryPayload::Membership(membership) => {
                    voters = Some(membership.voter_ids().map(StoreId).collect());
                }
            }
        }

        Map { voters: voters.unwrap_or(state.map.voters), ..state.map }
    }

    /// Returns whether the state is newer than `map`, or passes through it while these entries are applied.
    pub(crate) fn reaches(mut self, map: &Map, entries: Vec<Entry>) -> bool {
        if self.state.map.version >= map.version {
            return true;
        }

        // The version alone proves nothing here, because uncommitted entries may have led to another map.
        let applied = self.applied;
        for entry in entries.into_iter().filter(|entry| Some(entry.log_id) > applied) {
            self.apply_entry(entry);
            if self.state.map == *map {
                return true;
            }
        }
        false
    }

    /// Applies one entry. Returns its reply, which is empty unless the entry is a proposal.
    fn apply_entry(&mut self, entry: Entry) -> Answers {
        self.applied = Some(entry.log_id);
        match entry.payload {
            EntryPayload::Blank => Answers::default(),
            EntryPayload::Normal(proposal) => self.state.apply(&proposal),
            EntryPayload::Membership(membership) => {
                self.set_membership(StoredMembership::new(Some(entry.log_id), membership));
                Answers::default()
            }
        }
    }

    fn parse_state(&self, state: &[u8]) -> io::Result<State> {
        serde_json::from_slice(state).map_err(|error| damaged(SNAPSHOT, &error.to_string()))
    }

    fn restore_snapshot(&mut self, meta: &SnapshotMeta, state: State) {
        self.state = state;
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.publish();
    }

    /// Sets the membership, and copies the voters into the map so that any component can read them.
    fn set_membership(&mut self, membership: StoredMembership) {
        let voters = membership.voter_ids().map(StoreId).collect();
        if self.state.map.voters != voters {
            self.state.map.voters = voters;
            // A version above 0 marks a founded cluster, so it must not be raised before the founding.
            if self.state.map.is_founded() {
                self.state.map.version += 1;
            }
        }
        self.membership = membership;
    }

    fn publish(&self) {
        publish(&self.maps, &self.state.map);
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = Vec<u8>;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.applied, self.membership.clone()))
    }

    /// Applies committed entries, and publishes the resulting map once. The proposers get their replies only then, so
    /// that each finds its change in the map.
    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        let mut replies = Vec::new();
        while let Some((entry, responder)) = entries.try_next().await? {
            let answers = self.apply_entry(entry);
            replies.extend(responder.map(|responder| (responder, answers)));
        }

        self.publish();
        for (responder, answers) in replies {
            responder.send(answers);
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder {
            log_tree: self.log_tree.clone(),
            stored: self.stored.clone(),
            meta: SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() },
            state: self.state.clone(),
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: Vec<u8>) -> io::Result<()> {
        reach!("control/snapshot-installed");
        // Parse the snapshot first, so that an unreadable one is never stored.
        let state = self.parse_state(&snapshot)?;
        store_snapshot(&Snapshot { meta: meta.clone(), snapshot }, &self.log_tree, &self.stored).await?;

        self.restore_snapshot(meta, state);
        tracing::debug!("installed a snapshot of the control plane");
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let log_tree = self.log_tree.clone();
        spawn_blocking(move || load_snapshot(&log_tree)).await.map_err(io::Error::other)?
    }
}

/// Returns a snapshot of `map` that ends with a change to `membership`, which has the id `log_id`.
pub(crate) fn snapshot_of(map: &Map, log_id: LogId, membership: Membership) -> io::Result<Snapshot> {
    let mut state = State::default();
    state.map = Map {
        version: map.version + 1,
        voters: membership.voter_ids().map(StoreId).collect(),
        ..map.clone()
    };

    let meta = SnapshotMeta {
        last_log_id: Some(log_id),
        last_membership: StoredMembership::new(Some(log_id), membership),
    };
    Ok(Snapshot { meta, snapshot: serde_json::to_vec(&state)? })
}

/// Builds a snapshot in the background.
pub(crate) struct Builder {
    log_tree: Arc<LogTree>,
    stored: Stored,
    meta: SnapshotMeta,
    state: State,
}

impl RaftSnapshotBuilder<Types> for Builder {
    type SnapshotData = Vec<u8>;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let snapshot = Snapshot { meta: self.meta.clone(), snapshot: serde_json::to_vec(&self.state)? };
        store_snapshot(&snapshot, &self.log_tree, &self.stored).await?;
        Ok(snapshot)
    }
}
