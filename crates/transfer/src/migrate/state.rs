//! What a migration remembers between its runs.

use crate::remote::bookmark::Bookmark;
use crate::remote::own_keys::MIGRATION_POSITION_KEY;
use crate::report::Counts;
use kvorum_model::slot;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The progress of one primary since its snapshot.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct CopyState {
    /// The primary's slots, unless the source is no cluster.
    pub(super) slots: Option<BTreeSet<u16>>,
    /// The address that it had last.
    pub(super) address: String,
    pub(super) replication_id: String,
    pub(super) run_id: String,
    pub(super) snapshot_offset: u64,
    /// Whether the data of earlier snapshots has been deleted.
    pub(super) is_cleared: bool,
    pub(super) counts: Counts,
    pub(super) is_loaded: bool,
    /// An offset that the position key has reached.
    pub(super) committed: u64,
    /// The offset and the selected database at the switch.
    pub(super) switched: Option<(u64, String)>,
}

impl CopyState {
    pub(super) fn owns(&self, key: &[u8]) -> bool {
        self.slots.as_ref().is_none_or(|slots| slots.contains(&slot(key)))
    }
}

/// A primary or replica of the source that the switch keeps from accepting writes.
#[derive(Serialize, Deserialize)]
pub(super) struct ClosedServer {
    pub(super) address: String,
    pub(super) closure: Closure,
    /// Whether it stays closed after a restart.
    pub(super) is_persistent: bool,
}

/// The way in which a server is closed.
#[derive(Serialize, Deserialize)]
pub(super) enum Closure {
    /// It demands more replicas than it has, so writes get `NOREPLICAS`. The fields describe its earlier settings.
    Refusal { replicas_min: String, ignores_replicas: bool },
    /// Its pause does not end, so writes get no reply.
    Pause,
}

/// The only copy in the state of release 0.3.0.
#[derive(Deserialize)]
struct OnlyCopy {
    #[serde(flatten)]
    copy: CopyState,
    failure: Option<String>,
    #[serde(default)]
    bookmark: Bookmark,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct State {
    /// The names of the function libraries that have come from the source.
    pub(super) libraries: BTreeSet<String>,
    /// The source and the target of the first run.
    pub(super) addresses: String,
    pub(super) target_id: String,
    pub(super) flags: String,
    /// The namespaces that were empty, and now belong to the migration.
    pub(super) claimed: BTreeSet<String>,
    /// The namespace of the position keys.
    pub(super) home: Option<String>,
    pub(super) bookmark: Bookmark,
    /// The reason why only a new copy can help.
    pub(super) failure: Option<String>,
    pub(super) copies: Vec<CopyState>,
    /// The `down-after-milliseconds` to restore at each sentinel.
    pub(super) sentinel_timeouts: BTreeMap<String, u64>,
    /// The Unix time in milliseconds, by the target's clock, at which the last pause ends.
    pub(super) paused_until_ms: u64,
    /// The servers that the switch, or an attempt at it, may have closed.
    pub(super) closed: Vec<ClosedServer>,
    /// The number of keys that the switch has not compared.
    pub(super) uncompared: u64,
    #[serde(skip_serializing)]
    copy: Option<OnlyCopy>,
    #[serde(skip_serializing)]
    switched: Option<(u64, String)>,
}

impl State {
    /// Converts the state of release 0.3.0.
    pub(super) fn upgraded(mut self) -> State {
        if let Some(OnlyCopy { copy, failure, bookmark }) = self.copy.take() {
            let address = self.addresses.split(' ').nth(1).unwrap_or_default().to_owned();
            self.copies = vec![CopyState { address, switched: self.switched.take(), ..copy }];
            self.failure = failure;
            self.bookmark = bookmark;
        }
        self
    }

    pub(super) fn is_switched(&self) -> bool {
        self.copies.iter().any(|copy| copy.switched.is_some())
    }
}

pub(super) fn position_key(primary: usize) -> String {
    if primary == 0 {
        MIGRATION_POSITION_KEY.to_owned()
    } else {
        format!("{MIGRATION_POSITION_KEY}:{primary}")
    }
}

/// Returns the directory with the snapshot and the stream of a primary.
pub(super) fn directory_of(work_dir: &Path, primary: usize) -> PathBuf {
    if primary == 0 { work_dir.to_owned() } else { work_dir.join(format!("primary-{primary}")) }
}
