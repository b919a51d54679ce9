//! Turns whole transactions of the source into one transaction of the standby.

use crate::messages::{Change, KEYS_MAX, PAGE_BYTES, Request};
use crate::peer::Peer;
use crate::site::{Result, failure};
use crate::target::{Target, Write};
use bytes::Bytes;
use kvorum_catalog::link::Point;
use kvorum_history::{Stamp, StoredPage};
use kvorum_model::{Cause, Code, ErrorReply, Patch, PatchKind, Reply};
use kvorum_node::reach;
use std::collections::{BTreeSet, HashSet};

/// The time to live of a staged value, in case no task returns to it.
const STAGED_MS: u64 = 24 * 3600 * 1000;
/// A collection counts as missing if it expires this soon, because the clocks of the leaders differ.
const EXPIRY_MARGIN_MS: u64 = 2_000;

/// Returns the error for a transaction that cannot be repeated atomically.
pub(crate) fn too_large() -> ErrorReply {
    failure("a transaction of the source is too large for this cluster").because_of(Cause::TooLarge)
}

fn patch_of(change: &Change) -> Option<Patch<'_>> {
    Patch::read(change.patch.as_ref()?)
}

fn is_update(change: &Change) -> bool {
    patch_of(change).is_some_and(|patch| patch.kind == PatchKind::Update)
}

/// Returns the changes that no later one overwrites, and whether a flush precedes them.
fn remaining(changes: &[Change]) -> (Vec<(&Bytes, &Change)>, bool) {
    let (mut kept, mut overwritten) =
        (Vec::with_capacity(changes.len()), HashSet::with_capacity(changes.len()));
    for change in changes.iter().rev() {
        let Some(key) = &change.key else { break };
        let is_needed = if is_update(change) { !overwritten.contains(key) } else { overwritten.insert(key) };
        kept.extend(is_needed.then_some((key, change)));
    }
    kept.reverse();
    (kept, changes.iter().any(|change| change.key.is_none()))
}

/// Returns the index nearest to the middle at which one transaction ends and another begins.
fn middle_boundary(changes: &[Change]) -> Option<usize> {
    let boundaries = (1..changes.len()).filter(|at| changes[at - 1].stamp != changes[*at].stamp);
    boundaries.min_by_key(|at| at.abs_diff(changes.len() / 2))
}

impl Target<'_> {
    /// Advances to the stamp `end`, up to which `changes` are complete. Uses several transactions if one is too large.
    pub(crate) async fn apply(
        &mut self,
        source: &mut Peer<'_>,
        changes: &[Change],
        end: Stamp,
        current_ms: u64,
    ) -> Result<()> {
        let mut parts = vec![(changes, end)];
        while let Some((part, upto)) = parts.pop() {
            let current_ms = current_ms.saturating_sub(end.time_ms() - upto.time_ms());
            let is_long = part.iter().map(Change::bytes).sum::<usize>() > PAGE_BYTES as usize;
            let middle = match middle_boundary(part) {
                Some(middle) if is_long => middle,
                middle => {
                    let Err(error) = self.apply_at_once(source, part, upto, current_ms).await else {
                        continue;
                    };
                    middle.filter(|_| error.cause() == Cause::TooLarge).ok_or(error)?
                }
            };
            parts.extend([(&part[middle..], upto), (&part[..middle], part[middle - 1].stamp)]);
        }
        Ok(())
    }

    async fn apply_at_once(
        &mut self,
        source: &mut Peer<'_>,
        changes: &[Change],
        end: Stamp,
        current_ms: u64,
    ) -> Result<()> {
        let last_change = changes.last().map(|last| last.stamp.0).or(self.position.source.last_change);
        let at = Point { stamp: end.0, last_change, ..self.position.source };
        let (changes, is_flushed) = remaining(changes);
        source.seen = at;
        let mut whole = BTreeSet::new();
        whole.extend(
            changes.iter().filter(|(_, change)| change.patch.is_none()).map(|(key, _)| Bytes::clone(key)),
        );
        loop {
            let mut writes = Vec::from_iter(is_flushed.then_some(Write::Flush));
            // A flush would delete the staged values too.
            writes.extend(self.fetch_whole(source, at, &whole, !is_flushed).await?);
            for (key, change) in changes.iter().filter(|(key, _)| !whole.contains(*key)) {
                writes
                    .extend(change.patch.clone().map(|patch| Write::Patch { key: Bytes::clone(key), patch }));
            }
            let before = self.position.clone();
            (self.position.source, self.position.current_ms) = (at, current_ms);
            let Err(error) = self.commit(writes).await else { return Ok(()) };
            self.position = before;
            let known = whole.len();
            if error.code() == Code::NoBase {
                reach!("standby/collection-missing");
                whole.extend(self.expired_collections(&changes).await?);
            }
            if whole.len() == known {
                return Err(error);
            }
        }
    }

    /// Returns the updated collections that have expired here, although the source has renewed them in time.
    async fn expired_collections(&self, changes: &[(&Bytes, &Change)]) -> Result<Vec<Bytes>> {
        let soon = self.site.node.now_ms() + EXPIRY_MARGIN_MS;
        let (mut updated, mut expiring) = (BTreeSet::new(), BTreeSet::new());
        for (key, change) in changes {
            updated.extend(is_update(change).then_some(*key));
            expiring.extend(
                patch_of(change).and_then(|patch| patch.expires_at).filter(|time| *time < soon).map(|_| *key),
            );
        }
        let commands: Vec<_> = updated.iter().map(|key| vec![&b"EXISTS"[..], key]).collect();
        let replies = self.site.transact(self.namespace, &commands).await?;
        let missing = updated
            .into_iter()
            .zip(replies)
            .filter(|(key, exists)| *exists != Reply::Integer(1) || expiring.contains(key));
        Ok(missing.map(|(key, _)| key.clone()).collect())
    }

    /// Returns the writes that give `keys` their values at a state of the source. Large values are first staged under
    /// internal keys, in transactions of their own.
    pub(crate) async fn fetch_whole(
        &mut self,
        source: &mut Peer<'_>,
        at: Point,
        keys: &BTreeSet<Bytes>,
        may_stage: bool,
    ) -> Result<Vec<Write>> {
        let (keys, mut writes) = (Vec::from_iter(keys), Vec::with_capacity(keys.len()));
        let (mut entry, mut room) = (None::<Vec<u8>>, PAGE_BYTES as usize);
        while writes.len() < keys.len() {
            let rest = &keys[writes.len()..];
            let request = Request::Keys {
                at,
                keys: rest.iter().take(KEYS_MAX).map(|key| key.to_vec()).collect(),
                entry: entry.clone(),
            };
            for (key, mut page) in rest.iter().zip(source.ask::<Vec<StoredPage>>(request).await?) {
                let (key, patch) = (
                    Bytes::clone(key),
                    page.patches.pop().map_or(Bytes::from_static(Patch::DELETE), |(_, patch)| patch),
                );
                if entry.is_none() && page.next.is_none() && (patch.len() <= room || patch == Patch::DELETE) {
                    room = room.saturating_sub(patch.len());
                    writes.push(Write::Patch { key, patch });
                    continue;
                }
                reach!("standby/staging");
                let (staged, head) = (
                    self.staging_key(&key, writes.len()),
                    Patch::read(&patch).filter(|_| may_stage).ok_or_else(too_large)?,
                );
                let patch = head.expiring_at(self.site.node.now_ms() + STAGED_MS).to_bytes();
                self.commit(vec![Write::Patch { key: staged.clone(), patch }]).await?;
                entry = page.next.and_then(|next| next.entry).map(Vec::from);
                if entry.is_none() {
                    writes.push(Write::Publish {
                        staged,
                        key,
                        expires_at: head.expires_at.unwrap_or(0).to_string(),
                    });
                }
            }
        }
        Ok(writes)
    }
}
