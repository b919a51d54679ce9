//! Scans of large sorted sets for what a node remembers of them. They read a snapshot without latches, on a thread that may wait for the disk, while
//! others go on to change the set: those changes are kept, and taken over at the end.

use super::tree_elements::direction;
use crate::local_store::LocalStore;
use crate::ranks::{Bucket, Key, Scanned as Found, SetId, Void, behind, halve};
use bytes::Bytes;
use kvorum_catalog::keys::with_user_key;
use kvorum_catalog::{Result, ShardId};
use kvorum_engine::{Direction, FoundKind, Scan, ScanLimit, Scanned, Tree, View};

/// Entries that may lie between two members whose ranks are known, deleted ones included.
const ENTRIES_FOR_MEMBER: u64 = 4;

/// A void that is worth a scan counts as much as so many entries that were crossed.
const CROSSED: u64 = 4_096;

/// How often a request has sets scanned before it does without.
pub(super) const RANK_SCANS_MAX: usize = 8;

/// A scan that a command waits for.
#[derive(Debug)]
pub(crate) struct RankScan {
    pub(super) shard: ShardId,
    pub(super) tree: Tree,
    pub(super) id: SetId,
    pub(super) owner: Vec<u8>,
    /// The first tree key that is read, and the first one behind.
    pub(super) low: Key,
    pub(super) high: Key,
    pub(super) wanted: WantedRanks,
}

/// What a scan looks for.
#[derive(Debug)]
pub(super) enum WantedRanks {
    /// The first or last member there.
    Next { is_backward: bool },
    /// All members of the bucket that begins with this key; empty: of the first one, or of the set. `to`: where the next one begins.
    Counted { from: Key, to: Option<Key> },
    /// All members of a small set, to be kept.
    Whole,
}

impl RankScan {
    /// Reads the set, unless another scan has answered meanwhile. Blocks.
    pub(crate) fn run(&self, local: &LocalStore) -> Result<()> {
        {
            let _turn = local.ranks.scanning.lock();
            if !local.ranks.awaits_scan(self.id) {
                return Ok(());
            }
            let snapshot = local.store.snapshot();
            let view = View::newest().of(&snapshot);
            let metadata = with_user_key(&self.owner, |key| self.tree.version_of(key, &view))?;
            let Some(metadata) = metadata.filter(|found| found.kind == FoundKind::Value) else {
                return Ok(());
            };
            let found = self.read(local, &view)?;
            let Some(shard) = local.shard(self.shard) else { return Ok(()) };
            // Under the latch no write is in the tree that the changes do not have.
            let _latch = shard.latch();
            local.ranks.learn(self.id, metadata.version, found);
        }
        local.lend_ranks();
        Ok(())
    }

    fn read(&self, local: &LocalStore, view: &View<'_>) -> Result<Found> {
        let scan =
            |way, limit| self.tree.scan(&*self.low..&*self.high, view, way, limit).map(Scan::keys_only);
        Ok(match &self.wanted {
            WantedRanks::Next { is_backward } => {
                let found = match scan(direction(*is_backward), ScanLimit::NONE)?.step()? {
                    Scanned::Entry(key, _) => Some(key),
                    _ => None,
                };
                let (mut from, mut to) = (self.low.clone(), self.high.clone());
                match found {
                    Some(key) if *is_backward => from = behind(&key).into(),
                    Some(key) => to = Key::from(&*key),
                    None => {}
                }
                Found::Void(Void { from, to, crossed: CROSSED })
            }
            WantedRanks::Whole => {
                let members_max = usize::try_from(local.ranks.whole_members_max() * 2).unwrap_or(usize::MAX);
                let all = scan(Direction::Forward, ScanLimit::NONE)?;
                let members = keys(all, members_max, local.ranks.bytes_max() / 4)?;
                Found::Whole { members, end: self.high.clone(), members_max }
            }
            WantedRanks::Counted { from, to } => {
                let limit = ScanLimit { entries: ENTRIES_FOR_MEMBER, ..ScanLimit::NONE };
                let mut counter =
                    Counter { every: 1, bytes_max: local.ranks.bytes_max(), ..Counter::default() };
                counter.count(scan(Direction::Forward, limit)?, limit)?;
                let last = counter.last.map(|key| Key::from(&*key));
                let Counter { buckets, every, .. } = counter;
                Found::Counted { from: from.clone(), to: to.clone(), buckets, every, last }
            }
        })
    }
}

/// All keys of a scan; `None` if they are more or take more than allowed.
fn keys(mut scan: Scan, count_max: usize, bytes_max: usize) -> Result<Option<Vec<Key>>> {
    let (mut all, mut bytes) = (Vec::new(), 0);
    while let Scanned::Entry(key, _) = scan.step()? {
        bytes += key.len() + size_of::<Key>();
        if all.len() == count_max || bytes > bytes_max {
            return Ok(None);
        }
        all.push(Key::from(&*key));
    }
    Ok(Some(all))
}

/// Counts members in buckets.
#[derive(Default)]
struct Counter {
    every: u64,
    bytes_max: usize,
    buckets: Vec<Bucket>,
    last: Option<Bytes>,
}

impl Counter {
    /// Makes one bucket of two neighbours, so that very many members are counted, too. Answers what the buckets take.
    fn thin_out(&mut self) -> usize {
        self.every = self.every.saturating_mul(2);
        self.buckets = halve(std::mem::take(&mut self.buckets));
        self.buckets.iter().map(|bucket| bucket.from.len() + size_of::<Bucket>()).sum()
    }

    fn count(&mut self, mut scan: Scan, limit: ScanLimit) -> Result<()> {
        let (mut is_full, mut bytes) = (true, 0);
        loop {
            match scan.step()? {
                Scanned::Entry(key, _) => {
                    match self.buckets.last_mut().filter(|bucket| !is_full && bucket.count < self.every) {
                        Some(bucket) => bucket.count += 1,
                        None => {
                            bytes += key.len() + size_of::<Bucket>();
                            self.buckets.push(Bucket { from: Key::from(&*key), count: 1 });
                            if bytes > self.bytes_max / 2 {
                                bytes = self.thin_out();
                            }
                            scan.renew(limit);
                        }
                    }
                    is_full = false;
                    self.last = Some(key);
                }
                // Many deleted members: the search for one behind them should not cross them again. What is known has to stay small, though.
                Scanned::LimitReached => {
                    is_full = bytes < self.bytes_max / 4;
                    scan.renew(limit);
                }
                Scanned::End | Scanned::WouldRead => return Ok(()),
            }
        }
    }
}
