//! `KEYS` outside transactions. The reply starts with the number of keys, so they are first counted and then
//! read page by page from the same snapshot. Only one page is in memory at a time.

use crate::node::Node;
use bytes::Bytes;
use kvorum_catalog::keys::range;
use kvorum_catalog::{Commit, Result, ShardId};
use kvorum_engine::{Sequence, Snapshot};
use kvorum_execute::Request;
use kvorum_execute::keyspace::{KEY_OVERHEAD_BYTES, KeyspaceCommand};
use kvorum_execute::standalone::commit;
use kvorum_model::{ErrorReply, Invariant, Keyspace, literal_prefix, pattern_matches};
use std::ops::ControlFlow;

/// The keys of a namespace that match a pattern, as they were at one moment.
pub(super) struct KeyList {
    node: Node,
    reading: KeyspaceCommand,
    pattern: Vec<u8>,
    snapshot: Snapshot,
    depends_on: Sequence,
    position: ListPosition,
}

/// The position at which a `KEYS` listing continues: in a shard, after a key or at the start.
#[derive(Default, Clone)]
struct ListPosition {
    shard: u16,
    after: Option<Vec<u8>>,
}

impl KeyList {
    /// The result of a `KEYS` command on a standalone node, as of now.
    pub(super) fn new(node: &Node, request: &Request<'_>) -> Result<KeyList, ErrorReply> {
        let (snapshot, now_ms) = node.inner.snapshot_for_scan(request.namespace);
        let reading = KeyspaceCommand::parse(&node.inner, Keyspace::Keys, request, now_ms)?;
        let pattern = request.args.at(1).to_vec();
        let depends_on = snapshot.sequence();

        Ok(KeyList {
            node: node.clone(),
            reading,
            pattern,
            snapshot,
            depends_on,
            position: ListPosition::default(),
        })
    }

    /// Returns the total number of keys and the first page. Scans all keys; blocks.
    pub(super) fn begin(&mut self) -> Result<(usize, Vec<Bytes>)> {
        let (first, expired_in_first) = self.read()?;

        // Count the other keys without advancing the list.
        let mut rest = self.position.clone();
        let mut count = first.len();
        let expired_in_rest = self.walk(&mut rest, |_| {
            count += 1;
            ControlFlow::Continue(())
        })?;

        // A key that the list omits as expired must stay expired after a restart. So the time is recorded in the store,
        // and the reply waits for that write.
        if let Some(expires_at) = expired_in_first.max(expired_in_rest) {
            let sequence =
                self.node.inner.note_expiry(expires_at, self.reading.now_ms(), self.node.durability())?;
            self.depends_on = self.depends_on.max(sequence);
        }
        Ok((count, first))
    }

    /// Returns the commit to await before sending the list, if it depends on writes that are not durable yet.
    pub(super) fn commit(&self) -> Option<Commit> {
        commit(&self.node.inner, self.depends_on, self.node.durability())
    }

    /// Returns the next page, which is empty at the end. Blocks.
    pub(super) fn next_page(&mut self) -> Result<Vec<Bytes>> {
        self.read().map(|(keys, _)| keys)
    }

    /// Reads the next page. Also returns the latest expiry that hid a key.
    fn read(&mut self) -> Result<(Vec<Bytes>, Option<u64>)> {
        let mut keys = Vec::new();
        let mut bytes = 0;
        let page_bytes = self.node.inner.limits.thresholds.page_bytes;

        let mut position = std::mem::take(&mut self.position);
        let expired = self.walk(&mut position, |key| {
            bytes += key.len() + KEY_OVERHEAD_BYTES;
            keys.push(Bytes::copy_from_slice(key));
            if (bytes as u64) < page_bytes { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        self.position = position;

        Ok((keys, expired))
    }

    /// Calls `visit` with the matching keys from `position` on, advancing `position`. Returns the latest expiry that
    /// hid a key.
    fn walk(
        &self,
        position: &mut ListPosition,
        mut visit: impl FnMut(&[u8]) -> ControlFlow<()>,
    ) -> Result<Option<u64>> {
        let inner = &*self.node.inner;
        let prefix = literal_prefix(&self.pattern);
        let mut walk = self.reading.walk(&self.node.inner, &self.snapshot);

        while position.shard < self.reading.namespace.shards() {
            let after = position.after.take();
            if let Some(tree) = inner.tree(ShardId::of(self.reading.namespace, position.shard)) {
                for entry in range(tree, &prefix, after.as_deref(), &self.snapshot)? {
                    let (key, found) = entry?;
                    // The first byte of a key in the tree is its kind, which is not part of the user's key.
                    let key = key.get(1..).expect_or_default();
                    let is_listed = walk.exists(key, &found) && pattern_matches(&self.pattern, key);
                    if is_listed && visit(key).is_break() {
                        position.after = Some(key.to_vec());
                        return Ok(walk.expired());
                    }
                }
            }
            position.shard += 1;
        }
        Ok(walk.expired())
    }
}
