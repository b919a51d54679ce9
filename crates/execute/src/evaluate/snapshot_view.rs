//! A view of a snapshot, for commands that are evaluated on a thread that may block.

use crate::local_store::LocalStore;
use bytes::Bytes;
use kvorum_catalog::keys::{shard_of, with_user_key};
use kvorum_catalog::{Error, NamespaceId};
use kvorum_engine::{
    Direction, Found, FoundKind, FoundVersion, ScanLimit, Sequence, Snapshot, Tree, View as TreeView,
};
use kvorum_model::{
    Effects, ElementKey, ElementRange, ElementValue, ErrorReply, Hints, Label, Meta, Record, Reply,
    ScriptCall, Stop, ValueType, View, ViewSettings, Visit, earliest_field_expiry, expired_since, no_scripts,
    rest_of,
};
use std::cell::Cell;
use std::ops::ControlFlow;

/// The keys of a namespace as they were when a snapshot was taken.
pub(crate) struct SnapshotView<'s> {
    local: &'s LocalStore,
    snapshot: &'s Snapshot,
    /// The tree of the replica to read from. With `None`, the current tree of each key's shard is used.
    tree: Option<&'s Tree>,
    namespace: NamespaceId,
    now_ms: u64,
    reply_bytes_max: u64,
    /// The highest log sequence of the keys read.
    sequence: Cell<Sequence>,
    /// The latest expiry time among the data that was skipped as expired.
    expired: Cell<Option<u64>>,
}

impl<'s> SnapshotView<'s> {
    /// Creates a view that checks expiry against `now_ms`. With a replica's tree, it has only that shard's
    /// keys.
    pub(crate) fn new(
        local: &'s LocalStore,
        snapshot: &'s Snapshot,
        tree: Option<&'s Tree>,
        namespace: NamespaceId,
        now_ms: u64,
    ) -> SnapshotView<'s> {
        let now_ms = local.namespaces.expiry_time(namespace.id(), now_ms);
        SnapshotView {
            local,
            snapshot,
            tree,
            namespace,
            now_ms,
            reply_bytes_max: local.limits.reply_bytes_max,
            sequence: Cell::default(),
            expired: Cell::default(),
        }
    }

    /// Lowers the limit on the replies of the commands that read this view.
    pub(crate) fn limit_replies(&mut self, bytes_max: u64) {
        self.reply_bytes_max = self.reply_bytes_max.min(bytes_max);
    }

    /// Returns the highest log sequence of the keys read. This covers elements, because each write to a
    /// collection also writes its key.
    pub(crate) fn sequence(&self) -> Sequence {
        self.sequence.get()
    }

    /// Returns the latest expiry time among the data that was skipped as expired.
    pub(crate) fn expired(&self) -> Option<u64> {
        self.expired.get()
    }

    fn tree_view(&self) -> TreeView<'_> {
        TreeView::newest().of(self.snapshot)
    }

    fn tree(&self, key: &[u8]) -> Option<&'s Tree> {
        self.tree.or_else(|| self.local.tree(shard_of(self.namespace, key)))
    }

    /// Records that data was skipped because it expired at this time.
    fn record_expiry(&self, expired_since: u64) {
        self.expired.set(self.expired.get().max(Some(expired_since)));
    }

    /// Returns whether an entry is a live value, and records its sequence and expiry.
    fn is_live(&self, sequence: Sequence, kind: FoundKind, expires_at: Option<u64>) -> bool {
        self.sequence.set(self.sequence.get().max(sequence));

        if let Some(expired_at) = expired_since(expires_at, self.now_ms) {
            self.record_expiry(expired_at);
            return false;
        }
        kind == FoundKind::Value
    }
}

pub(super) fn failed(error: kvorum_engine::Error) -> ErrorReply {
    Error::from(error).error_reply()
}

impl View for SnapshotView<'_> {
    fn settings(&self) -> ViewSettings {
        ViewSettings { reply_bytes_max: self.reply_bytes_max, ..self.local.limits.view_settings() }
    }

    fn expiry_time(&self, now_ms: u64) -> u64 {
        now_ms.min(self.now_ms)
    }

    /// Returns the record of a key that is live in the snapshot. Fails if its tree has been dropped, because such a tree
    /// reads as empty. The view records the write and the expiry on which the result depends.
    fn get(&self, key: &[u8]) -> Result<Option<Record>, Stop> {
        let Some(tree) = self.tree(key) else { return Ok(None) };
        let found = with_user_key(key, |key| tree.get(key, &self.tree_view())).map_err(failed)?;
        tree.check_not_dropped().map_err(failed)?;

        let found = found.filter(|found| self.is_live(found.sequence, found.kind, found.expires_at));
        Ok(found.map(|Found { version, value, expires_at, tag, .. }| Record {
            version,
            value,
            expires_at,
            value_type: ValueType::from_tag(tag),
        }))
    }

    /// Returns the metadata of a key that is live in the snapshot, without reading its value. Fails if its tree has been
    /// dropped, because such a tree reads as empty. The view records the write and the expiry on which the result depends.
    fn meta(&self, key: &[u8]) -> Result<Option<Meta>, Stop> {
        let Some(tree) = self.tree(key) else { return Ok(None) };
        let found = with_user_key(key, |key| tree.version_of(key, &self.tree_view())).map_err(failed)?;
        tree.check_not_dropped().map_err(failed)?;

        let found = found.filter(|found| self.is_live(found.sequence, found.kind, found.expires_at));
        Ok(found.map(|FoundVersion { version, expires_at, tag, .. }| Meta {
            version,
            expires_at,
            value_type: ValueType::from_tag(tag),
        }))
    }

    fn note_expired(&self, last_ms: u64) {
        if let Some(expired_at) = expired_since(Some(last_ms), self.now_ms) {
            self.record_expiry(expired_at);
        }
    }

    fn element(&self, key: &ElementKey<'_>) -> Result<Option<Bytes>, Stop> {
        let Some(tree) = self.tree(key.owner()) else { return Ok(None) };
        let found = tree.get(key.tree_key(), &self.tree_view()).map_err(failed)?;
        tree.check_not_dropped().map_err(failed)?;
        Ok(found.filter(Found::is_value).map(|found| found.value))
    }

    fn elements(&self, range: &ElementRange<'_>, visit: Visit<'_>) -> Result<(), Stop> {
        let Some(tree) = self.tree(range.owner()) else { return Ok(()) };
        visit_elements(tree, &self.tree_view(), range, visit)
    }

    fn shard(&self, key: &[u8]) -> u16 {
        shard_of(self.namespace, key).index
    }

    /// Returns 0, because the version of a write is not known while a snapshot is read. Commands that would
    /// return it are refused.
    fn next_version(&self, _key: &[u8]) -> u64 {
        0
    }

    fn expose_versions(&self) {}

    fn has_all_slots(&self) -> Result<bool, Stop> {
        Ok(false)
    }

    /// Paged replies make no random choices, and a script has a seed of its own.
    fn seed(&self) -> u64 {
        0
    }

    fn expired(&self, _key: &[u8]) -> Result<Option<Record>, Stop> {
        Ok(None)
    }

    fn label(&self, _key: &[u8]) -> Label {
        Label::Stable
    }

    fn idle_ms(&self, key: &[u8]) -> Result<u64, Stop> {
        Ok(self.local.idle_ms(self.namespace, key, None))
    }

    fn accesses(&self, key: &[u8]) -> Result<u64, Stop> {
        Ok(self.local.accesses.of(self.local.time.now(), self.namespace, key))
    }

    fn run_script(&self, _: &ScriptCall<'_>, _: u64, _: &mut Effects<'_>) -> Result<Reply, Stop> {
        Err(no_scripts())
    }
}

impl Hints for SnapshotView<'_> {}

/// Visits a range of the elements in a tree, each with its key after the collection's prefix. Fails if the tree has been
/// dropped, because such a tree reads as empty. Blocks.
pub(super) fn visit_elements(
    tree: &Tree,
    view: &kvorum_engine::View<'_>,
    range: &ElementRange<'_>,
    visit: Visit<'_>,
) -> Result<(), Stop> {
    let direction = if range.is_backward() { Direction::Backward } else { Direction::Forward };
    let (low, high) = range.bounds();
    let mut scan = tree.scan(low..high, view, direction, ScanLimit::NONE).map_err(failed)?;

    let mut remaining = range.elements_max();
    let mut visit_entry = |key: &[u8], value: &[u8], buffer: &Bytes| {
        remaining -= 1;
        visit(rest_of(key), &ElementValue::within(buffer, value))?;
        if remaining == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    };

    if range.elements_max() > 0 {
        scan.visit_values(ScanLimit::NONE.entries, &mut visit_entry).map_err(failed)?;
    }
    Ok(tree.check_not_dropped().map_err(failed)?)
}

/// Returns the earliest expiry time of a key and of its hash fields.
pub(super) fn first_expiry(found: &Found) -> Option<u64> {
    let of_fields = if ValueType::from_tag(found.tag) == ValueType::Hash {
        earliest_field_expiry(&found.value)
    } else {
        None
    };
    found.expires_at.into_iter().chain(of_fields).min()
}
