//! Scans of large sorted sets that fill their boundary caches and rank indexes. A scan reads a snapshot
//! without latches, on a thread that may block. Concurrent changes to the set are recorded and applied at the
//! end.

use super::tree_elements::direction;
use crate::cache::ranks::{
    BUCKET_MEMBERS_MIN, Bucket, EmptyRange, Key, Members, Scanned as Found, SetId, halve, successor,
};
use crate::local_store::LocalStore;
use bytes::Bytes;
use kvorum_catalog::keys::with_user_key;
use kvorum_catalog::{Result, ShardId};
use kvorum_engine::{Direction, FoundKind, Scan, ScanLimit, Scanned, Tree, View};
use kvorum_model::{count_in, is_named_by_key, rest_of};

/// A scan for a rank index ends a bucket early once it has passed this many entries, including tombstones, for each
/// member that the bucket should have.
const ENTRIES_FOR_MEMBER: u64 = 4;

/// The tombstone count that is assumed for a range of a sorted set that a scan has found to have no members.
/// Such ranges are cached so that reads can skip them, and those with the lowest counts are evicted first.
const CROSSED: u64 = 4_096;

/// A scan that fills the caches of a large sorted set, and that a command waits for.
#[derive(Debug)]
pub struct RankScan {
    pub(crate) shard: ShardId,
    pub(crate) tree: Tree,
    pub(crate) id: SetId,
    pub(crate) owner: Vec<u8>,
    /// The range of tree keys to read: `low` is inclusive, `high` exclusive.
    pub(crate) low: Key,
    pub(crate) high: Key,
    pub(crate) wanted: WantedRanks,
}

/// The information that a scan of a large sorted set collects for the set's caches.
#[derive(Debug)]
pub(crate) enum WantedRanks {
    /// The first or last member in the range.
    Next { is_backward: bool },
    /// The member counts for the rank index, for the keys from `from` to `to`. An empty `from` means the
    /// index's first key range.
    Counted { from: Key, to: Option<Key> },
    /// All members if they fit into memory, and otherwise the rank index of the whole set.
    Whole,
}

impl RankScan {
    /// Scans a snapshot of a large sorted set and adds the result to the set's caches, unless another scan has done so
    /// meanwhile. Only one scan runs at a time. Blocks.
    pub(crate) fn run(&self, local: &LocalStore) -> Result<()> {
        {
            let _turn = local.ranks.scanning.lock();
            if !local.ranks.awaits_scan(self.id) {
                return Ok(());
            }

            let snapshot = local.store.snapshot();
            let view = View::newest().of(&snapshot);
            let metadata = with_user_key(&self.owner, |key| self.tree.get(key, &view))?;
            let Some(metadata) = metadata.filter(|found| found.kind == FoundKind::Value) else {
                return Ok(());
            };
            let member_count = count_in(&metadata.value).unwrap_or(0);
            let found = self.read(local, &view, member_count)?;

            let Some((_, shard)) = local.namespaces.first_of_group(self.shard) else { return Ok(()) };
            // Writes that happened during the scan are recorded and applied to its result. Take the shard's
            // latch, so that no write is in the tree without having been recorded yet.
            let _latch = shard.latch();
            local.ranks.learn(self.id, metadata.version, found);
        }

        // The caches of sorted sets have grown, so those of the storage engine shrink by as much.
        local.lend_ranks();
        Ok(())
    }

    /// Reads what is wanted of a sorted set that has `count` members: the empty range before its next member, all its
    /// members, or the buckets of its rank index. The whole index is built instead if the members do not fit in memory.
    fn read(&self, local: &LocalStore, view: &View<'_>, count: u64) -> Result<Found> {
        Ok(match &self.wanted {
            WantedRanks::Next { is_backward } => {
                let found = match self.scan(view, direction(*is_backward), ScanLimit::NONE)?.step()? {
                    Scanned::Entry(key, _) => Some(key),
                    _ => None,
                };

                // The result is the range before that member, which has only tombstones, so that reads can skip it.
                let mut from = self.low.clone();
                let mut to = self.high.clone();
                match found {
                    Some(key) if *is_backward => from = successor(&key).into(),
                    Some(key) => to = Key::from(&*key),
                    None => {}
                }
                Found::EmptyRange(EmptyRange { from, to, crossed: CROSSED })
            }
            WantedRanks::Whole => {
                let whole =
                    if local.ranks.may_fit_whole(count) { self.read_whole(local, view)? } else { None };
                match whole {
                    Some(found) => found,
                    None => self.build_buckets(local, view, Key::default(), None)?,
                }
            }
            WantedRanks::Counted { from, to } => self.build_buckets(local, view, from.clone(), to.clone())?,
        })
    }

    fn scan(&self, view: &View<'_>, way: Direction, limit: ScanLimit) -> Result<Scan> {
        Ok(self.tree.scan(&*self.low..&*self.high, view, way, limit)?.keys_only())
    }

    /// Reads all members, unless they take too much memory.
    fn read_whole(&self, local: &LocalStore, view: &View<'_>) -> Result<Option<Found>> {
        let mut scan = self.scan(view, Direction::Forward, ScanLimit::NONE)?;
        let mut members = Members::default();
        let mut has_long_names = false;
        while let Scanned::Entry(key, _) = scan.step()? {
            has_long_names |= !is_named_by_key(rest_of(&key));
            members.push(rest_of(&key));
            if members.bytes() > local.ranks.whole_bytes_max() {
                return Ok(None);
            }
        }

        Ok(Some(Found::Whole { members, low: self.low.clone(), high: self.high.clone(), has_long_names }))
    }

    /// Scans the members to build the buckets of a rank index. `from` and `to` only tell the cache which part of the
    /// index the result replaces.
    fn build_buckets(
        &self,
        local: &LocalStore,
        view: &View<'_>,
        from: Key,
        to: Option<Key>,
    ) -> Result<Found> {
        let every = BUCKET_MEMBERS_MIN.min(local.ranks.every().unwrap_or(1));
        let limit = ScanLimit { entries: every * ENTRIES_FOR_MEMBER, ..ScanLimit::NONE };
        let mut counter = Counter { every, bytes_max: local.ranks.bytes_max(), ..Counter::default() };
        counter.count(self.scan(view, Direction::Forward, limit)?, limit)?;

        let Counter { buckets, every, last, .. } = counter;
        Ok(Found::Counted { from, to, buckets, every, last: last.map(|key| Key::from(&*key)) })
    }
}

/// Builds the rank index of a sorted set during a scan, by counting its members in consecutive key ranges
/// (buckets).
#[derive(Default)]
struct Counter {
    every: u64,
    bytes_max: usize,
    buckets: Vec<Bucket>,
    last: Option<Bytes>,
}

impl Counter {
    /// Halves the resolution of the rank index being built by merging adjacent pairs of buckets, so that very
    /// large sets fit in memory. Returns the new size of the index in bytes.
    fn thin_out(&mut self) -> usize {
        self.every = self.every.saturating_mul(2);
        self.buckets = halve(std::mem::take(&mut self.buckets));
        self.buckets.iter().map(|bucket| bucket.from.len() + size_of::<Bucket>()).sum()
    }

    /// Counts the scanned members into buckets of up to `every` members, and merges the buckets in pairs whenever they
    /// exceed half the memory limit. `limit` is the number of entries, tombstones included, after which a bucket may end
    /// early.
    fn count(&mut self, mut scan: Scan, limit: ScanLimit) -> Result<()> {
        let mut starts_new_bucket = true;
        let mut bytes = 0;

        loop {
            match scan.step()? {
                Scanned::Entry(key, _) => {
                    match self.buckets.last_mut() {
                        Some(bucket) if !starts_new_bucket && bucket.count < self.every => bucket.count += 1,
                        _ => {
                            bytes += key.len() + size_of::<Bucket>();
                            self.buckets.push(Bucket { from: Key::from(&*key), count: 1 });
                            if bytes > self.bytes_max / 2 {
                                bytes = self.thin_out();
                            }
                            scan.renew(limit);
                        }
                    }
                    starts_new_bucket = false;
                    self.last = Some(key);
                }
                // After many tombstones, start a new bucket (an indexed key range) so that later rank lookups
                // skip them, as long as the rank index stays small.
                Scanned::LimitReached => {
                    starts_new_bucket = bytes < self.bytes_max / 4;
                    scan.renew(limit);
                }
                Scanned::End | Scanned::WouldRead => return Ok(()),
            }
        }
    }
}
