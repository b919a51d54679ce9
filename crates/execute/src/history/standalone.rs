//! The history of a namespace on a standalone node. Writers take their stamps and store their batches under the
//! latches of their shards, so every stamp in use is closed while all latches are held.

use super::answer::ClosedShards;
use super::messages::{Extent, HistoryReply, HistoryRequest, HistoryWork};
use super::request_records;
use crate::evaluate::disk::prefetch::make_trees;
use crate::local_store::LocalStore;
use crate::namespaces::Namespace;
use crate::namespaces::shard::{Latches, ShardSet};
use kvorum_catalog::clock::TrustedTime;
use kvorum_catalog::tasks::blocking;
use kvorum_catalog::{Commit, NamespaceId, Result};
use kvorum_engine::{Attributes, Batch, Durability, Sequence};
use kvorum_history::{Stamp, Window, WindowChange};
use std::sync::Arc;
use std::time::Duration;

/// How long [`HistoryWork::Await`] waits.
pub const AWAIT_MAX: Duration = Duration::from_secs(1);

/// Answers a request. Returns `None` if it must be sent again, because the node is no longer standalone or the history
/// has only just been started. It also does so for a fence whose revision of the link this node does not have. A stamp
/// is a place in the order of the namespace's commits, and the extent is the range of stamps that can be read.
pub async fn answer(
    local: &Arc<LocalStore>,
    namespace: &Namespace,
    request: HistoryRequest,
) -> Result<Option<HistoryReply>> {
    let id = namespace.id();
    let owned_local = Arc::clone(local);
    let has_revision = |holder: u16, revision: u64| {
        local.namespaces.get(holder).is_some_and(|known| known.settings().link().revision == revision)
    };

    // With this maximum age, the history is never advanced only because it is idle.
    let any_age_ms = u64::MAX;

    match request.work {
        // Writers check the role under their latches, all of which the extent takes.
        HistoryWork::Fence { revision } if !has_revision(id.id(), revision) => Ok(None),
        HistoryWork::FenceByCluster { holder, revision } if !has_revision(holder, revision) => Ok(None),
        HistoryWork::Fence { .. } | HistoryWork::FenceByCluster { .. } => {
            let extent = durable_extent(local, namespace, request.stamp, any_age_ms).await?;
            Ok(extent.map(|extent| HistoryReply::Extent { extent }))
        }
        HistoryWork::Extent { max_age_ms } => {
            let extent = durable_extent(local, namespace, request.stamp, max_age_ms).await?;
            Ok(extent.map(|extent| HistoryReply::Extent { extent }))
        }
        HistoryWork::Activity => {
            let extent = durable_extent(local, namespace, request.stamp, any_age_ms).await?;
            Ok(extent.map(|extent| HistoryReply::Activity { extent, has_locks: false }))
        }
        HistoryWork::StoreRequests { records } => {
            let store = move || {
                make_trees(&owned_local, id)?;
                request_records::store(&owned_local, request.shards.first, &records)
            };
            Ok(blocking(store).await?.then_some(HistoryReply::Done))
        }
        HistoryWork::Await => {
            let changed = namespace.changed.notified();
            if extent(local, namespace).is_some_and(|(extent, _)| extent.clock <= request.stamp) {
                _ = tokio::time::timeout(AWAIT_MAX, changed).await;
            }
            Ok(Some(HistoryReply::Done))
        }
        HistoryWork::Start | HistoryWork::Stop => {
            let starts = request.work == HistoryWork::Start;
            let change = move || if starts { start(&owned_local, id) } else { adjust(&owned_local, id) };
            blocking(change).await.map(|()| Some(HistoryReply::Done))
        }
        _ => {
            let Some(trees) = request.shards.iter().map(|shard| local.tree(shard).cloned()).collect() else {
                return Ok(None);
            };
            let shards = ClosedShards {
                namespace: id,
                trees,
                snapshot: local.store.snapshot(),
                closed: request.stamp,
            };
            shards.answer(owned_local, request).await.map(Some)
        }
    }
}

/// Returns the extent after the history has advanced to `least`, and to at most `max_age_ms` before the present. Starts
/// the history and returns `None` if there is none yet. The extent is the range of stamps (places in the order of
/// commits) that can be read, and its commits are synced before this returns. The history advances for its age only if
/// the store accepts writes.
async fn durable_extent(
    local: &Arc<LocalStore>,
    namespace: &Namespace,
    least: Stamp,
    max_age_ms: u64,
) -> Result<Option<Extent>> {
    let id = namespace.id();
    let mut found = extent(local, namespace);
    if let Some((Extent { clock, .. }, _)) = found
        && (clock < least
            || clock.is_older_than(max_age_ms, local.time.now()) && local.store.admission().is_ok())
    {
        let owned_local = Arc::clone(local);
        blocking(move || advance(&owned_local, id, least)).await?;
        found = extent(local, namespace);
    }

    let Some((extent, sequence)) = found else {
        let owned_local = Arc::clone(local);
        return blocking(move || start(&owned_local, id)).await.map(|()| None);
    };
    // Whatever the durability class, a cursor must not name commits that a crash can take back.
    Commit::new(&local.store, sequence, Durability::Synced).durable().await?;
    Ok(Some(extent))
}

fn latch_all(local: &LocalStore, namespace: NamespaceId) -> Latches<'_> {
    let mut shards = ShardSet::default();
    shards.insert_namespace(namespace);
    Latches::take(&local.namespaces, &shards)
}

/// Returns the extent of the history, and the sequence of its last commit. Returns `None` if a shard has no history, or
/// the namespace is not served in standalone mode. The extent reaches from the highest horizon of the shards, the oldest
/// stamp that all of them can still serve, to the highest stamp that any has used (`reserved`).
fn extent(local: &LocalStore, namespace: &Namespace) -> Option<(Extent, Sequence)> {
    let _guard = local.standalone().filter(|guard| guard.covers(namespace))?;
    let mut latches = latch_all(local, namespace.id());

    let mut combined = Extent::default();
    let mut sequence = 0;
    for writer in latches.writers() {
        let Window { horizon, reserved, .. } = writer.window?;
        combined = combined.and(Extent { horizon, clock: reserved });
        sequence = writer.sequence().max(sequence);
    }
    Some((combined, sequence))
}

fn start(local: &LocalStore, id: NamespaceId) -> Result<()> {
    make_trees(local, id)?;
    adjust(local, id)
}

fn adjust(local: &LocalStore, id: NamespaceId) -> Result<()> {
    let Some(namespace) = local.namespaces.get(id.id()) else { return Ok(()) };
    adjust_windows(local, namespace, TrustedTime::ZERO)
}

/// Advances the stamps of an idle namespace to `least`, or without one to the present.
fn advance(local: &LocalStore, id: NamespaceId, least: Stamp) -> Result<()> {
    let Some(namespace) = local.namespaces.get(id.id()) else { return Ok(()) };

    // A clock beyond `least` would make the next read of all namespaces at one stamp advance them again, without end.
    let now_ms = if least == Stamp::default() { local.time.now() } else { 0 };
    // Trimming to the lowest stamp removes nothing, and only stores the new clock.
    change_windows(local, namespace, least, now_ms, |_| Some(WindowChange::Trim(Stamp::default())))
}

/// Durably starts, trims or stops the history of a namespace, as its setting requires. Blocks.
pub fn adjust_windows(local: &LocalStore, namespace: &Namespace, passed: TrustedTime) -> Result<()> {
    change_windows(local, namespace, Stamp::default(), local.time.now(), |windows| {
        WindowChange::due(
            windows,
            namespace.settings().history_ms,
            namespace.history_fits_from_ms(),
            passed.without_margin_ms(),
        )
    })
}

/// Durably applies the change that `choose` picks, if any, to the history windows of all shards of a namespace. The
/// stamps of an existing history advance at least to `least` and to `now_ms`. Does nothing unless the namespace has trees
/// and is served in standalone mode. Blocks. A window is the stored entry that says how far back a shard's history
/// reaches, and a stamp is a place in the order of commits.
fn change_windows(
    local: &LocalStore,
    namespace: &Namespace,
    least: Stamp,
    now_ms: u64,
    choose: impl Fn(&[Option<Window>]) -> Option<WindowChange>,
) -> Result<()> {
    let Some(guard) = local.standalone().filter(|guard| guard.covers(namespace) && namespace.has_trees())
    else {
        return Ok(());
    };

    let mut latches = latch_all(local, namespace.id());
    let mut windows: Vec<_> = latches.writers().map(|writer| writer.window).collect();
    let Some(change) = choose(&windows) else {
        return Ok(());
    };

    let clock = change.advance(&windows, namespace.last_stamp().max(least), now_ms);
    let mut batch = Batch::new();
    for ((shard, writer), window) in latches.iter_mut().zip(&mut windows) {
        let tree = local.tree(shard);
        let op = writer.write();
        let Some(tree) = tree else { continue };

        *window = change.apply(*window, clock, op);
        match window {
            Some(window) => batch.put(tree, Window::KEY, op, &window.encode(), Attributes::default()),
            None => batch.delete(tree, Window::KEY, op, Attributes::default()),
        }
    }

    // This may use the reserve of a full disk, because shortening the history is the way to free space.
    let commit = local.store.write_reserved(&batch, Durability::Synced);
    if commit.is_err() {
        for writer in latches.writers() {
            writer.refused();
        }
    }
    let commit = commit?;

    for (writer, window) in latches.writers().zip(windows) {
        writer.taken(commit.sequence());
        writer.window = window;
    }
    namespace.set_last_stamp(clock);
    drop((latches, guard));
    Ok(commit.wait()?)
}
