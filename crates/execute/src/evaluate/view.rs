//! The view of a command: the overlay of its buffer, then the newest state of the trees, then the data
//! prefetched from disk.

use super::call::{Call, Pacing};
use super::collections::read_ahead::ReadAhead;
use super::collections::tree_elements::WantedElements;
use super::disk::cache_miss::{Needs, Obstacle};
use super::overlay::{Overlay, OverlayLookup};
use super::script::script_keys::multi_shard_error;
use super::script::{self, ScriptEnv};
use super::seeds::Seeds;
use super::site::{Isolation, Read, Site};
use super::snapshot_view::first_expiry;
use crate::base::watched::Presence;
use crate::evaluate::disk::fetched::{Fetched, FetchedKey, version_of};
use crate::local_store::LocalStore;
use crate::namespaces::SPACE_WAIT_MAX;
use crate::session::Request;
use bytes::Bytes;
use kvorum_catalog::keys::{shard_of, with_user_key};
use kvorum_catalog::{CAPACITY_WAIT_MAX, Error, Mode, NamespaceId};
use kvorum_engine::{Cached, Found, FoundKind, FoundVersion, Tree, View as TreeView};
use kvorum_model::{
    Anchor, CommandSpec, Effect, Effects, ElementKey, ElementRange, ErrorReply, Hints, Label, Meta, Pace,
    Record, Reply, ScriptCall, Stop, TreeKey, Value, ValueType, View, ViewSettings, Visit, WholeRead, Window,
    expired_since,
};
use std::cell::{Cell, RefCell};
use std::time::Duration;

/// The view of the command under evaluation.
pub(crate) struct BufferView<'f, 'r, S> {
    pub(crate) site: S,
    pub(super) local: &'f LocalStore,
    pub(super) isolation: Isolation,
    /// The changes of the preceding commands.
    pub(super) overlay: Overlay<'r>,
    pub(super) fetched: &'f Fetched,
    pub(super) seeds: &'f Seeds,
    /// The namespace of the command's keys.
    pub(super) namespace: NamespaceId,
    /// The time of the command, in Unix milliseconds.
    pub(super) now_ms: u64,
    /// Whether the command may write the keys that it reads.
    pub(super) is_write: bool,
    /// Whether the command [treats no key as expired](CommandSpec::ignores_expiry).
    pub(super) ignores_expiry: bool,
    /// The command's index among the requests.
    pub(super) index: usize,
    pub(super) missing: RefCell<MissingData>,
    /// The number of ids assigned so far to new large collections. A collection's number and the op id (log
    /// position) of the write that creates it are unique together.
    pub(super) incarnations: Cell<u16>,
    /// The approximate number of tombstones skipped while scanning collection elements. `SPOP` uses it to
    /// decide when rewriting a set is cheaper than skipping its popped members.
    pub(super) crossed: Cell<u64>,
    /// Whether more commands follow this one in the same pipeline or transaction.
    pub(super) has_next_command: bool,
    pub(super) read_ahead: Cell<Option<ReadAhead>>,
    /// Whether any long unit held keys when the evaluation began.
    pub(super) has_holds: bool,
}

/// The missing data that prevented a command from being evaluated.
#[derive(Default)]
pub(super) struct MissingData {
    keys: Vec<(NamespaceId, Vec<u8>)>,
    with_values: bool,
    elements: Vec<WantedElements>,
    /// Any other prerequisite of the command, besides keys and elements from disk.
    other: Option<Needs>,
}

/// A tree entry, with or without its value. Reading it without is often cheaper.
trait Entry: Sized {
    const WITH_VALUE: bool;
    fn cached(tree: &Tree, key: &[u8], is_write: bool) -> kvorum_engine::Result<Cached<Option<Self>>>;
    fn fetched(key: &FetchedKey) -> Option<Self>;
    fn version(&self) -> FoundVersion;
    /// The time at which the first of the data expires that the entry gives access to.
    fn first_expiry(&self) -> Option<u64>;
}

impl Entry for Found {
    const WITH_VALUE: bool = true;

    fn cached(tree: &Tree, key: &[u8], _: bool) -> kvorum_engine::Result<Cached<Option<Found>>> {
        tree.get_cached(key, &TreeView::newest())
    }

    fn fetched(key: &FetchedKey) -> Option<Found> {
        key.record.clone()
    }

    fn version(&self) -> FoundVersion {
        version_of(self)
    }

    fn first_expiry(&self) -> Option<u64> {
        first_expiry(self)
    }
}

impl Entry for FoundVersion {
    const WITH_VALUE: bool = false;

    fn cached(
        tree: &Tree,
        key: &[u8],
        is_write: bool,
    ) -> kvorum_engine::Result<Cached<Option<FoundVersion>>> {
        if is_write { tree.version_to_write(key) } else { tree.version_of_cached(key, &TreeView::newest()) }
    }

    fn fetched(key: &FetchedKey) -> Option<FoundVersion> {
        key.version
    }

    fn version(&self) -> FoundVersion {
        *self
    }

    fn first_expiry(&self) -> Option<u64> {
        self.expires_at
    }
}

impl<S: Site> BufferView<'_, '_, S> {
    /// Returns the newest entry of a key in its tree, which may be a tombstone or expired, and makes the reply depend on
    /// it. Stops the evaluation if it must be read from disk, or has expired while a long request holds the key.
    fn newest<E: Entry>(&self, key: &[u8]) -> Result<Option<E>, Stop> {
        if let Some(contacts) = self.site.lock_contacts() {
            contacts.use_key(Some(key));
        }

        let Some(tree) = self.site.tree(self.namespace, key) else { return Ok(None) };
        let found = match with_user_key(key, |tree_key| E::cached(tree, tree_key, self.is_write)) {
            Ok(Cached::Ready(found)) => found,
            Ok(Cached::WouldRead) => match self.fetched(key, E::WITH_VALUE) {
                Some(fetched) => E::fetched(fetched),
                None => return Err(self.stop_for_key(key, E::WITH_VALUE)),
            },
            Err(error) => return Err(stop(error)),
        };

        if self.has_holds
            && let Some(found) = &found
        {
            self.check_expiry(key, found.version().expires_at, found.first_expiry())?;
        }

        let read = match found.as_ref().map(E::version) {
            Some(FoundVersion { version, sequence, kind, .. }) => {
                Read::Entry { version, sequence, is_value: kind == FoundKind::Value }
            }
            None => Read::NoEntry,
        };
        self.site.depend_on(read);
        Ok(found)
    }

    /// Returns the entry of a key in its tree with its metadata, unless it is a tombstone or has expired. Stops the
    /// evaluation if it needs a disk read, except for a value that is known to have expired.
    fn live_entry<E: Entry>(&self, key: &[u8]) -> Result<Option<(E, Meta)>, Stop> {
        let found = match self.newest::<E>(key) {
            Err(Stop::WouldRead) if E::WITH_VALUE && self.is_known_to_be_gone(key) => {
                // The failed lookup has asked for the key from disk, which is no longer needed.
                self.missing.borrow_mut().keys.pop();
                None
            }
            found => found?,
        };
        let Some(found) = found else { return Ok(None) };

        let FoundVersion { version, kind, expires_at, tag, .. } = found.version();
        if kind == FoundKind::Tombstone {
            return Ok(None);
        }
        if self.has_expired(key, version, expires_at) {
            return Ok(None);
        }

        // In an available namespace the stored tag holds the replica count, not the type, and all values are
        // strings.
        let value_type = if self.namespace.mode() == Mode::Available {
            ValueType::String
        } else {
            ValueType::from_tag(tag)
        };
        Ok(Some((found, Meta { version, expires_at, value_type })))
    }

    /// Returns whether a key whose value is not in memory has expired. A large value is stored apart from its expiry
    /// time, and is not worth reading then. Returns `false` if that cannot be told without a disk read.
    #[cold]
    fn is_known_to_be_gone(&self, key: &[u8]) -> bool {
        let Some(tree) = self.site.tree(self.namespace, key).filter(|tree| tree.has_separate_values()) else {
            return false;
        };

        let missing_before = self.missing.borrow().keys.len();
        let has_expired =
            |found: &FoundVersion| expired_since(found.expires_at, self.expiry_time(self.now_ms)).is_some();
        let is_write = false;
        let found = with_user_key(key, |tree_key| FoundVersion::cached(tree, tree_key, is_write));
        // The second lookup also makes the reply depend on the entry and its expiry.
        let is_gone = matches!(found, Ok(Cached::Ready(Some(found))) if has_expired(&found))
            && matches!(self.live_entry::<FoundVersion>(key), Ok(None));

        // The lookups above must not add to the keys that the command waits for.
        self.missing.borrow_mut().keys.truncate(missing_before);
        is_gone
    }

    /// Returns the key's state in the overlay: `Some(None)` if it is gone, or `None` if the tree must be
    /// read. The overlay has the unstored writes of earlier commands, so a reply that uses one is made to depend on it.
    fn in_overlay(&self, key: &[u8]) -> Option<Option<(Meta, &Value<'_>)>> {
        let change = match self.overlay.get(self.namespace, key) {
            OverlayLookup::Nothing => return None,
            OverlayLookup::Cleared => {
                self.site.depend_on(Read::Own(None));
                return Some(None);
            }
            OverlayLookup::Change(change) => change,
        };
        self.site.depend_on(Read::Own(Some(change.version)));

        match &change.effect {
            Effect::Put { value, expires_at, value_type, .. } if !self.is_expired(*expires_at) => {
                let meta = Meta { version: change.version, expires_at: *expires_at, value_type: *value_type };
                Some(Some((meta, value)))
            }
            _ => Some(None),
        }
    }

    /// Returns whether `expires_at` has passed, and if so records the reply's dependency on it.
    fn is_expired(&self, expires_at: Option<u64>) -> bool {
        let expired = expires_at.and_then(|at| expired_since(Some(at), self.expiry_time(self.now_ms)));
        let Some(expires_at) = expired else { return false };
        self.site.depend_on(Read::Expired(expires_at));
        true
    }

    /// Like `is_expired`, for a tree entry. Also counts the key as expired.
    fn has_expired(&self, key: &[u8], version: u64, expires_at: Option<u64>) -> bool {
        let has_expired = self.is_expired(expires_at);
        if has_expired {
            self.local.timings.expired.found(shard_of(self.namespace, key), key, version);
        }
        has_expired
    }

    /// Returns the prefetched record of the key, if it is still the newest. That can be checked, under the latch, if the
    /// record has a `mark`, which is the key's write counter from when the read began.
    fn fetched(&self, key: &[u8], with_value: bool) -> Option<&FetchedKey> {
        let found = self.fetched.get(self.namespace, key, with_value)?;
        let pending_reads = self.site.pending_reads(self.namespace, key);

        let is_valid = match found.mark {
            Some(mark) => pending_reads?.is_newest(key, mark),
            // The record may be outdated. It can serve only the read that has waited for it, which then takes effect
            // at the moment of the fetch. A command under the latch would combine it with newer data.
            None => self.index == 0 && pending_reads.is_none(),
        };
        is_valid.then_some(found)
    }

    /// Notes that the command needs a key from disk, and returns the `Stop` that ends its evaluation until then.
    fn stop_for_key(&self, key: &[u8], with_value: bool) -> Stop {
        let mut missing = self.missing.borrow_mut();
        missing.keys.push((self.namespace, key.to_vec()));
        missing.with_values |= with_value;
        Stop::WouldRead
    }

    pub(super) fn stop_for_elements(&self, wanted: WantedElements) -> Stop {
        self.missing.borrow_mut().elements.push(wanted);
        Stop::WouldRead
    }

    /// Notes what the command needs before it can be evaluated, and returns the `Stop` that ends its evaluation until then.
    pub(super) fn stop_for(&self, needs: Needs) -> Stop {
        self.missing.borrow_mut().other = Some(needs);
        Stop::WouldRead
    }

    /// Returns and resets what the blocked command was found to need, such as keys from disk. If it needs
    /// keys, all keys of the request are included, even those that it has not accessed yet. Only one kind of need is
    /// returned: any `other` prerequisite comes first, then elements of collections, then keys.
    pub(super) fn take_needs(&mut self, request: Option<&Request<'_>>) -> Needs {
        let MissingData { mut keys, with_values, elements, other } = std::mem::take(self.missing.get_mut());
        if other.is_none() && !elements.is_empty() {
            return Needs::Elements(elements);
        }

        let request_keys = request.iter().flat_map(|request| {
            request.spec.keys_of(request.args).map(|key| (request.namespace, key.to_vec()))
        });
        other.unwrap_or_else(|| {
            keys.extend(request_keys);
            Needs::Keys { keys, with_values }
        })
    }

    /// Returns whether a key exists in the trees and, if not, since when. That is a version after which the key has not
    /// been written. It is an upper bound, because the key's tombstone may be gone.
    pub(super) fn presence(&self, key: &[u8]) -> Result<Presence, Stop> {
        let found = self.newest::<FoundVersion>(key)?;
        if let Some(found) = &found
            && found.kind == FoundKind::Value
            && !self.is_expired(found.expires_at)
        {
            return Ok(Presence::Version(found.version));
        }

        // Read the watermark of dropped tombstones after the key, because it rises before a tombstone is
        // dropped.
        let dropped = self.site.tree(self.namespace, key).map_or(0, Tree::dropped_tombstones);
        let never_received = self.site.without_tombstones(self.namespace, key);
        let last_version = found.map_or(0, |found| found.version);
        Ok(Presence::AbsentSince(last_version.max(dropped).max(never_received)))
    }

    /// Returns how long to wait before retrying a refused write, or `None` if it should not be retried.
    pub(super) fn retry_delay(&self, error: &Error) -> Option<Duration> {
        match error {
            Error::Busy { retry_after } if self.fetched.waited < CAPACITY_WAIT_MAX => Some(*retry_after),
            _ => None,
        }
    }

    /// Stops the evaluation if a command has to wait until eviction has made space. A transaction waits only
    /// before its first write, because each evaluation charges its writes again.
    #[inline]
    pub(super) fn check_space(&self, spec: &CommandSpec) -> Result<(), Stop> {
        let must_wait = self.local.namespaces.awaited_by(self.namespace, spec).is_some()
            && self.fetched.awaited_space < SPACE_WAIT_MAX
            && (self.isolation == Isolation::Each || self.overlay.is_empty());
        if must_wait { Err(self.stop_for(Needs::Space(self.namespace))) } else { Ok(()) }
    }

    /// Checks that a script may access a key, or all keys for `None`. If not, requests more latches or
    /// returns an error.
    fn check_reachable(&self, key: Option<&[u8]>) -> Result<(), Stop> {
        if !self.site.is_held(self.namespace, key) {
            return Err(self.stop_for_shards(key));
        }

        if let Some(contacts) = self.site.lock_contacts() {
            contacts.use_key(key);
        }
        Ok(())
    }

    /// Requests the latches of all shards in order to reach `key`, or returns an error if they cannot be had. `None`
    /// stands for all keys.
    pub(super) fn stop_for_shards(&self, key: Option<&[u8]>) -> Stop {
        if !self.fetched.all_shards {
            return self.stop_for(Needs::AllShards);
        }

        match key {
            Some(key) => script::elsewhere(key),
            None => multi_shard_error(),
        }
    }

    /// Returns and resets the reason why a command has stopped, or returns its error.
    pub(super) fn take_obstacle(
        &mut self,
        stop: Stop,
        request: Option<&Request<'_>>,
    ) -> Result<Obstacle, ErrorReply> {
        match stop {
            Stop::Error(error) => Err(error),
            Stop::WouldRead => Ok(Obstacle::Needs(self.take_needs(request))),
            Stop::TooLong => {
                self.missing.take();
                Ok(Obstacle::TooLong)
            }
        }
    }
}

impl<S: Site> Pacing for BufferView<'_, '_, S> {
    #[inline]
    fn evaluate<'r>(&self, call: &Call<'_, 'r>, effects: &mut Effects<'r>) -> Result<Reply, Stop> {
        let pace = match self.namespace.mode() {
            Mode::Strong => Pace::Short(self.local.limits.short_elements_max),
            Mode::Available => Pace::Unlimited,
        };
        call.evaluate(pace, self.now_ms, effects)
    }
}

pub(super) fn stop(error: kvorum_engine::Error) -> Stop {
    Stop::Error(Error::from(error).error_reply())
}

impl<S: Site> View for BufferView<'_, '_, S> {
    fn settings(&self) -> ViewSettings {
        self.local.limits.view_settings()
    }

    fn expiry_time(&self, now_ms: u64) -> u64 {
        if self.ignores_expiry { 0 } else { self.local.namespaces.expiry_time(self.namespace.id(), now_ms) }
    }

    /// Returns the record of a live key, from the unstored writes of earlier commands (the overlay) or else from its tree.
    /// `Some(None)` from the overlay means that the key is gone.
    fn get(&self, key: &[u8]) -> Result<Option<Record>, Stop> {
        let (value, Meta { version, expires_at, value_type }) = match self.in_overlay(key) {
            Some(Some((meta, value))) => (value.to_bytes(), meta),
            Some(None) => return Ok(None),
            None => match self.live_entry::<Found>(key)? {
                Some((found, meta)) => (found.value, meta),
                None => return Ok(None),
            },
        };
        Ok(Some(Record { version, value, expires_at, value_type }))
    }

    fn meta(&self, key: &[u8]) -> Result<Option<Meta>, Stop> {
        match self.in_overlay(key) {
            Some(changed) => Ok(changed.map(|(meta, _)| meta)),
            None => Ok(self.live_entry::<FoundVersion>(key)?.map(|(_, meta)| meta)),
        }
    }

    fn note_expired(&self, last_ms: u64) {
        // This records that the reply depends on the expiry.
        self.is_expired(Some(last_ms));
    }

    fn element(&self, key: &ElementKey<'_>) -> Result<Option<Bytes>, Stop> {
        self.stored_element(key)
    }

    fn elements(&self, range: &ElementRange<'_>, visit: Visit<'_>) -> Result<(), Stop> {
        self.stored_elements(range, visit)
    }

    fn shard(&self, key: &[u8]) -> u16 {
        self.site.shard(self.namespace, key)
    }

    fn has_all_slots(&self) -> Result<bool, Stop> {
        match self.check_reachable(None) {
            Err(Stop::Error(_)) => Ok(false),
            reached => reached.map(|()| true),
        }
    }

    fn seed(&self) -> u64 {
        self.seeds.of(self.index, &self.local.cursors)
    }

    fn next_version(&self, key: &[u8]) -> u64 {
        self.site.next_version(self.namespace, key, self.overlay.version(self.namespace, key))
    }

    fn expose_versions(&self) {
        self.site.expose_versions();
    }

    fn label(&self, _key: &[u8]) -> Label {
        self.site.label()
    }

    fn idle_ms(&self, key: &[u8]) -> Result<u64, Stop> {
        Ok(self.local.idle_ms(self.namespace, key, self.site.led_group()))
    }

    fn accesses(&self, key: &[u8]) -> Result<u64, Stop> {
        Ok(self.local.accesses.of(self.now_ms, self.namespace, key))
    }

    /// Runs a script under the latches. Fails with `Stop::TooLong` if it exceeds the budget for that, and must take the
    /// slow path.
    fn run_script(
        &self,
        script: &ScriptCall<'_>,
        _now_ms: u64,
        effects: &mut Effects<'_>,
    ) -> Result<Reply, Stop> {
        let is_replicated = self.site.led_group().is_some();
        let sample = self.local.traffic.sample_script(self.namespace, is_replicated, script.keys);
        let env = ScriptEnv {
            remote_reads: None,
            view: self,
            check_access: &|key| self.check_reachable(Some(key)).inspect(|()| sample.add(key)),
            check_access_to_all: &|| self.check_reachable(None),
            local: self.local,
            namespace: self.namespace,
            all_keys: None,
            pacing: self,
            holder: None,
            now_ms: self.now_ms,
        };

        let code = self.local.scripts.find(script.name)?;
        let reply = script::run_briefly(&env, &code, script, effects)?;
        sample.finish();
        Ok(reply)
    }

    /// Returns the record of a key that is stored but has expired, unless an earlier command has changed the key. Only a
    /// hash comes with its value.
    fn expired(&self, key: &[u8]) -> Result<Option<Record>, Stop> {
        if !matches!(self.overlay.get(self.namespace, key), OverlayLookup::Nothing) {
            return Ok(None);
        }

        let found = self.newest::<FoundVersion>(key)?.filter(|found| {
            found.kind == FoundKind::Value && self.has_expired(key, found.version, found.expires_at)
        });
        let Some(FoundVersion { version, expires_at, tag, .. }) = found else { return Ok(None) };

        let value_type = ValueType::from_tag(tag);
        let value = match value_type {
            ValueType::Hash => self.newest::<Found>(key)?.map(|hash| hash.value),
            _ => Some(Bytes::new()),
        };
        Ok(value.map(|value| Record { version, value, expires_at, value_type }))
    }
}

impl<S: Site> Hints for BufferView<'_, '_, S> {
    fn expect_write(&self, key: &ElementKey<'_>) {
        if let Some(tree) = self.site.tree(self.namespace, key.owner()) {
            tree.prefetch_to_write(key.tree_key());
        }
    }

    fn read_part(&self, range: &ElementRange<'_>) -> Option<(TreeKey, TreeKey)> {
        self.kept_part(range)
    }

    fn candidate(&self, all: &ElementRange<'_>, window: Window<'_, '_>) -> Result<Option<TreeKey>, Stop> {
        self.next_candidate(all, window)
    }

    fn whole_read(&self, all: &ElementRange<'_>) -> WholeRead {
        self.fetched_whole(all)
    }

    fn crossed(&self) -> u64 {
        self.crossed.get()
    }

    fn quick_count(&self, range: &ElementRange<'_>) -> Result<Option<u64>, Stop> {
        self.count_stored(range).map(Some)
    }

    fn anchor(&self, range: &ElementRange<'_>, rank: u64) -> Result<Option<Anchor>, Stop> {
        self.anchor_stored(range, rank)
    }

    fn anchored_every(&self) -> Option<usize> {
        usize::try_from(self.local.ranks.every()?).ok()
    }
}
