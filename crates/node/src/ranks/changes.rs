//! What a batch changes in sorted sets, and the pending entries that it adds to streams. It is taken over once the store has taken the batch: until then the tree shows nothing of it.
//!
//! All writes to large sets are noted, as a later command of the same buffer may be the first that something is remembered for.

use super::{Ranks, SetId, SetNow};
use kvorum_catalog::keys::with_user_key;
use kvorum_engine::{Cached, FoundKind, Tree, Version, View};
use kvorum_model::{Effect, ElementChanges, TAG_SORTED_SET, TAG_STREAM, TreeKey, incarnation_in};
use smallvec::SmallVec;

/// Changes in the order of their versions.
#[derive(Debug, Default)]
pub(crate) struct RankChanges(Vec<SetChange>);

#[derive(Debug)]
struct SetChange {
    id: SetId,
    tree: Tree,
    owner: Box<[u8]>,
    /// The versions of the metadata entry before and after.
    before: Version,
    after: Version,
    /// Tree keys of members by score, and whether they were added.
    members: SmallVec<[(TreeKey, bool); 2]>,
}

/// The version that a tree has of a key, if that is in memory and a value.
pub(crate) fn version_in(tree: &Tree, key: &[u8], is_write: bool) -> Option<Version> {
    let found = with_user_key(key, |key| {
        if is_write { tree.version_to_write(key) } else { tree.version_of_cached(key, &View::newest()) }
    });
    match found {
        Ok(Cached::Ready(Some(found))) if found.kind == FoundKind::Value => Some(found.version),
        _ => None,
    }
}

impl RankChanges {
    /// Adds what a write of a metadata entry does to its set. `elements`: those that change with it.
    pub(crate) fn add(
        &mut self,
        ranks: &Ranks,
        (tree, version): (&Tree, Version),
        effect: &Effect<'_>,
        (shard, elements): (u16, &ElementChanges<'_>),
    ) {
        let Effect::Put { key, value, tag: tag @ (TAG_SORTED_SET | TAG_STREAM), .. } = effect else { return };
        let Some(incarnation) = incarnation_in(value.as_slice()).filter(|_| ranks.every().is_some()) else {
            return;
        };
        let members = if *tag == TAG_STREAM {
            // Of a stream only voids are known, to which it does not matter what goes or was there.
            let added = elements.pending(shard, incarnation).filter(|(_, change)| change.value.is_some());
            added.map(|(key, _)| (key.into(), true)).collect()
        } else {
            let changed = elements.by_score(shard, incarnation).filter_map(|(key, change)| {
                let is_there = change.value.is_some();
                (is_there != change.was_there).then(|| (key.into(), is_there))
            });
            changed.collect()
        };
        self.0.push(SetChange {
            id: SetId { tree: tree.id(), incarnation },
            tree: tree.clone(),
            owner: key.as_slice().into(),
            before: 0,
            after: version,
            members,
        });
    }

    /// The store is about to take what was added: notes the versions that the sets have in their trees still.
    pub(crate) fn begin(&mut self, ranks: &Ranks) {
        if ranks.is_empty() {
            self.0.clear();
        }
        self.0.retain(|change| ranks.knows(change.id));
        let mut latest: SmallVec<[(SetId, Version); 2]> = SmallVec::new();
        for SetChange { id, tree, owner, before, after, .. } in &mut self.0 {
            match latest.iter_mut().find(|(of, _)| of == id) {
                Some((_, version)) => *before = std::mem::replace(version, *after),
                None => {
                    // A set that was renamed had another key before, and is forgotten.
                    *before = version_in(tree, owner, true).unwrap_or(0);
                    latest.push((*id, *after));
                }
            }
        }
    }

    /// The store has taken it.
    pub(crate) fn taken(&mut self, ranks: &Ranks) {
        for SetChange { id, owner, before, after, members, .. } in self.0.drain(..) {
            let set = SetNow { id, owner: &owner, version: before };
            ranks.with(set, false, |known| {
                known.version = after;
                members.iter().all(|(key, is_added)| known.change(after, key, *is_added)).then_some(())
            });
        }
    }

    /// The store has refused it: nothing has changed.
    pub(crate) fn refused(&mut self) {
        self.0.clear();
    }
}
