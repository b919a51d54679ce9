//! Iterates over the keys of a snapshot for `SCAN`, `KEYS`, `DBSIZE` and `RANDOMKEY`, in one shard or in all
//! shards of a namespace. All functions block.

use super::visible_keys::VisibleKeys;
use crate::cache::key_counts::{Counted, KeyCounts};
use bytes::Bytes;
use kvorum_catalog::keys::{keys_estimate, range_in, user_key};
use kvorum_catalog::random_key::{random_key, weighted_start};
use kvorum_catalog::{Error, Mode, Result, ShardId};
use kvorum_engine::{Found, FoundKind, Snapshot, Tree, View};
use kvorum_history::PastState;
use kvorum_model::is_internal_key;
use kvorum_model::{Invariant, ScanOptions, ValueType, expired_since, literal_prefix, pattern_matches};
use std::borrow::Cow;
use std::collections::BTreeSet;

/// A `SCAN` page ends once its keys reach this size, regardless of `COUNT`.
pub const SCAN_BYTES_MAX: usize = 8 << 20;

/// The number of hidden keys up to which a count looks each of them up in each tree, instead of reading all keys.
const HIDDEN_LOOKUPS_MAX: usize = 1_024;

/// The overhead per key in a list, in bytes.
pub const KEY_OVERHEAD_BYTES: usize = 64;

/// Returns the error for a list that exceeds the reply size limit.
pub fn too_many_keys(bytes_max: u64) -> Error {
    let limit = kvorum_model::ErrorReply::origin_of_reply_limit(bytes_max);
    Error::TooLarge(format!("the keys take more than {bytes_max} bytes ({limit}): use SCAN"))
}

/// The state of consecutive shards at a stamp of their history.
pub struct PastTrees<'p> {
    pub(crate) snapshot: &'p Snapshot,
    /// The index of the first shard.
    pub(crate) first: u16,
    pub(crate) states: Vec<PastState>,
}

impl PastTrees<'_> {
    pub(crate) fn tree(&self, shard: ShardId) -> Option<&Tree> {
        self.states.get(usize::from(shard.index.checked_sub(self.first)?)).map(PastState::tree)
    }
}

/// Reads keys, and notes which of them have expired.
pub struct Walk<'w> {
    snapshot: &'w Snapshot,
    /// If set, the past is read instead of the snapshot, and only its trees may be passed.
    pub(crate) past: Option<&'w PastTrees<'w>>,
    /// The keys that count towards a page.
    pub(crate) visible: VisibleKeys,
    mode: Mode,
    /// The time against which expiry is checked, in Unix milliseconds.
    now_ms: u64,
    /// Keys that the iteration treats as absent.
    pub(super) hidden: &'w BTreeSet<Vec<u8>>,
    /// The latest expiry time among the keys that were skipped as expired.
    expired: Option<u64>,
    /// If set, the walk fails instead of blocking, or of examining more entries of a tree.
    pub(super) entries_max: Option<u32>,
}

/// One reply of `SCAN`, while it is gathered.
#[derive(Default)]
pub struct Page {
    pub keys: Vec<Bytes>,
    looked_at: u64,
    bytes: usize,
}

impl<'w> Walk<'w> {
    pub fn new(snapshot: &'w Snapshot, mode: Mode, now_ms: u64, hidden: &'w BTreeSet<Vec<u8>>) -> Walk<'w> {
        Walk {
            snapshot,
            past: None,
            visible: VisibleKeys::default(),
            mode,
            now_ms,
            hidden,
            expired: None,
            entries_max: None,
        }
    }

    /// Returns the view in which `tree` is read.
    pub fn view(&self, tree: &Tree) -> View<'w> {
        let Some(past) = self.past else { return View::newest().of(self.snapshot) };
        let state = past.states.iter().find(|state| state.tree().id() == tree.id());
        debug_assert!(state.is_some(), "the tree is one of the past");
        state.map_or(View::at(0), |state| state.view(past.snapshot))
    }

    /// Returns the handle through which `tree` is read.
    pub(super) fn handle<'t>(&self, tree: &'t Tree) -> Cow<'t, Tree> {
        match self.entries_max {
            Some(entries_max) => Cow::Owned(tree.without_waiting(entries_max)),
            None => Cow::Borrowed(tree),
        }
    }

    /// Returns whether a scan of `tree` is certain to find nothing. This check is cheaper than starting the scan.
    fn has_no_keys(&self, tree: &Tree) -> bool {
        self.past.is_none() && keys_estimate(tree) == 0 && tree.check_not_dropped().is_ok()
    }

    /// Returns the latest expiry time among the keys that were skipped as expired.
    pub fn expired(&self) -> Option<u64> {
        self.expired
    }

    /// Returns whether an entry is neither expired nor hidden.
    pub fn exists(&mut self, key: &[u8], found: &Found) -> bool {
        self.exists_until(key, found.expires_at)
    }

    /// Like [`Walk::exists`], for a key with this expiry time. Records that time if it has passed.
    fn exists_until(&mut self, key: &[u8], expires_at: Option<u64>) -> bool {
        if let Some(expires_at) = expired_since(expires_at, self.now_ms) {
            self.expired = self.expired.max(Some(expires_at));
            return false;
        }
        !is_internal_key(key) && (self.hidden.is_empty() || !self.hidden.contains(key))
    }

    /// Returns the type tag of an entry. In an available namespace the stored tag holds the replica count
    /// instead, and all values are strings.
    pub(crate) fn value_type(&self, found: &Found) -> ValueType {
        if self.mode == Mode::Available { ValueType::String } else { ValueType::from_tag(found.tag) }
    }

    /// Returns the number of keys in `trees`. Expired, internal and hidden keys do not count. It uses the cached
    /// `key_counts`, unless it reads an earlier state or has many hidden keys.
    pub fn count<'t>(
        &mut self,
        trees: impl Iterator<Item = &'t Tree>,
        key_counts: &KeyCounts,
    ) -> Result<u64> {
        let mut count = 0;
        if self.past.is_some() || self.hidden.len() > HIDDEN_LOOKUPS_MAX {
            self.visit_keys(trees, b"", |_| count += 1)?;
            return Ok(count);
        }

        for tree in trees {
            let Counted { keys, expired } = match key_counts.recent(tree, self.snapshot, self.now_ms) {
                Some(counted) => counted,
                None => key_counts.count(&self.handle(tree), self.snapshot, self.now_ms)?,
            };
            count += keys;
            self.expired = self.expired.max(expired);

            // The cached count includes the hidden keys that exist.
            for key in self.hidden.iter().filter(|key| !is_internal_key(key)) {
                let found = self.handle(tree).version_of(&user_key(key), &self.view(tree))?;
                let is_live = found.is_some_and(|found| {
                    found.kind == FoundKind::Value && expired_since(found.expires_at, self.now_ms).is_none()
                });
                count -= u64::from(is_live);
            }
        }
        Ok(count)
    }

    /// Returns the keys that match `pattern`. Fails if they exceed `bytes_max`. Only the keys that begin with the text
    /// before the pattern's first wildcard are read.
    pub fn keys<'t>(
        &mut self,
        trees: impl Iterator<Item = &'t Tree>,
        pattern: &[u8],
        bytes_max: u64,
    ) -> Result<Vec<Bytes>> {
        let mut keys = Vec::new();
        let mut bytes = 0;
        self.visit_keys(trees, &literal_prefix(pattern), |key| {
            if pattern_matches(pattern, key) {
                bytes += (key.len() + KEY_OVERHEAD_BYTES) as u64;
                if bytes <= bytes_max {
                    // Copy the key so that it does not pin the block it was read from.
                    keys.push(Bytes::copy_from_slice(key));
                }
            }
        })?;

        if bytes > bytes_max { Err(too_many_keys(bytes_max)) } else { Ok(keys) }
    }

    /// Calls `visit` with every key that starts with `prefix`, except the expired, internal and hidden ones.
    fn visit_keys<'t>(
        &mut self,
        trees: impl Iterator<Item = &'t Tree>,
        prefix: &[u8],
        mut visit: impl FnMut(&[u8]),
    ) -> Result<()> {
        for tree in trees {
            if self.has_no_keys(tree) {
                continue;
            }

            for entry in range_in(&self.handle(tree), prefix, None, &self.view(tree))? {
                let (key, found) = entry?;
                // The first byte of a tree key is its kind.
                let key = key.get(1..).expect_or_default();
                if self.exists(key, &found) {
                    visit(key);
                }
            }
        }
        Ok(())
    }

    /// Returns a random key, or `None` if the trees have none. It starts with a tree that is drawn by its estimated
    /// number of keys, and tries the others in turn.
    pub fn random(&mut self, trees: &[&Tree], seed: u64) -> Result<Option<Bytes>> {
        let mut dice = fastrand::Rng::with_seed(seed);
        let weights: Vec<u64> = trees.iter().map(|tree| keys_estimate(tree)).collect();
        let start = weighted_start(&weights, &mut dice);
        let (before, from) = trees.split_at(start);

        for tree in from.iter().chain(before) {
            let view = self.view(tree);
            let handle = self.handle(tree);
            let found =
                random_key(&handle, &view, &mut dice, &mut |key, expiry| self.exists_until(key, expiry))?;
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// Adds the keys of a tree that follow `after` to a page. Returns the last key examined if the page is
    /// full, or `None` if the tree ended first.
    pub fn page(
        &mut self,
        tree: &Tree,
        after: Option<&[u8]>,
        options: &ScanOptions<'_>,
        page: &mut Page,
    ) -> Result<Option<Bytes>> {
        if self.has_no_keys(tree) {
            return Ok(None);
        }

        let prefix = options.pattern.map(literal_prefix).unwrap_or_default();
        for entry in range_in(&self.handle(tree), &prefix, after, &self.view(tree))? {
            let (key, found) = entry?;
            // The first byte of a tree key is its kind.
            let key = key.slice(1..);
            // A key that the caller may not see must not end the page, because the cursor would reveal it.
            if !self.visible.contains(&key) {
                continue;
            }

            page.looked_at += 1;
            page.bytes += key.len();
            if self.exists(&key, &found) && options.wants(&key, self.value_type(&found)) {
                page.keys.push(key.clone());
            }
            if page.looked_at >= options.count || page.bytes >= SCAN_BYTES_MAX {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }
}
