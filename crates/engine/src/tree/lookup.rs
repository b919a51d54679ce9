//! Point lookups, which search the row cache, the memtables and the tables.

use super::{Sources, Tree, Wanted};
use crate::cache::{Answer, AppendHeader, RowKey, RowLookup, Rows};
use crate::error::Result;
use crate::iter::{ENTRY_OVERHEAD_BYTES, Lookup, Step, Visibility};
use crate::mutations::{Mutation, is_mutated};
use crate::options::PurgeKeys;
use crate::sst::{Access, BlobPointer, Head, Lookup as TableLookup, LookupOutcome};
use crate::types::{Kind, Sequence, Version};
use crate::version::{LEVELS, TableFile};
use crate::view::{Cached, Found, FoundKind, FoundVersion, View};
use bytes::Bytes;
use std::ops::ControlFlow;

/// The key and options of a lookup.
struct LookupRequest<'t, 'k> {
    key: &'k [u8],
    hash: u64,
    /// Where to cache the result: the row cache, the row's key, and the key's write counter before the
    /// lookup.
    keeps: Option<(&'t Rows, RowKey<'k>, u64)>,
    /// Whether only the memtables are searched.
    in_memtables: bool,
    /// Whether a row cache miss counts towards triggering a cache warm-up. A writer's lookup does not,
    /// because the key is about to change.
    warms: bool,
}

impl Tree {
    pub(super) fn get_by(&self, key: &[u8], view: &View<'_>, access: Access) -> Result<Cached> {
        let sought = match self.look_in_rows(key, view, Rows::get) {
            Ok(answer) => return Ok(Cached::Ready(answer.map(|(head, value)| found(&head, value.into())))),
            Err(sought) => sought,
        };
        self.get_from_sources(&sought, view, access)
    }

    /// Prepares a lookup in the memtables only, and prefetches the row cache's index bucket that the
    /// following write will change.
    fn sought_by_writer<'k>(&self, key: &'k [u8]) -> LookupRequest<'_, 'k> {
        let hash = self.index_hash(key);
        self.shared.rows.iter().for_each(|rows| rows.prefetch_index(&[hash]));
        LookupRequest { key, hash, keeps: None, in_memtables: true, warms: false }
    }

    /// Looks up the newest entry for a caller that is about to write the key.
    pub(super) fn get_by_writer(&self, key: &[u8]) -> Result<Cached> {
        let (sought, view) = (self.sought_by_writer(key), View::newest());
        if let found @ Cached::Ready(_) = self.get_from_sources(&sought, &view, Access::Cached)? {
            return Ok(found);
        }
        match self.look_in_rows(key, &view, Rows::get) {
            Ok(answer) => Ok(Cached::Ready(answer.map(|(head, value)| found(&head, value.into())))),
            Err(sought) => {
                self.get_from_sources(&LookupRequest { warms: false, ..sought }, &view, Access::Cached)
            }
        }
    }

    /// Looks up the newest version for a caller that is about to write the key. Caches no row, because the
    /// write would invalidate it.
    pub(super) fn version_by_writer(&self, key: &[u8]) -> Result<Cached<Option<FoundVersion>>> {
        let (sought, view) = (self.sought_by_writer(key), View::newest());
        if let found @ Cached::Ready(_) = self.version_from_sources(&sought, &view, Access::Cached)? {
            return Ok(found);
        }
        match self.look_in_rows(key, &view, Rows::get_head) {
            Ok(answer) => Ok(Cached::Ready(answer.map(|(head, ())| FoundVersion::of(&head)))),
            Err(sought) => {
                self.version_from_sources(&LookupRequest { keeps: None, ..sought }, &view, Access::Cached)
            }
        }
    }

    pub(super) fn append_by(
        &self,
        key: &[u8],
        out: &mut Vec<u8>,
        begin: &AppendHeader<'_>,
    ) -> Result<Cached<Option<FoundVersion>>> {
        let view = View::newest();
        let sought = match self.look_in_rows(key, &view, |rows, key| rows.append(key, out, begin)) {
            Ok(answer) => return Ok(Cached::Ready(answer.map(|(head, ())| FoundVersion::of(&head)))),
            Err(sought) => sought,
        };
        let Cached::Ready(found) = self.get_from_sources(&sought, &view, Access::Cached)? else {
            return Ok(Cached::WouldRead);
        };
        Ok(Cached::Ready(found.map(|Found { version, sequence, kind, value, expires_at, tag }| {
            if kind == FoundKind::Value {
                begin(out, value.len());
                out.extend_from_slice(&value);
            }
            FoundVersion { version, sequence, kind, expires_at, tag }
        })))
    }

    /// Looks up a key in the memtables and tables, after a miss in the row cache.
    fn get_from_sources(
        &self,
        sought: &LookupRequest<'_, '_>,
        view: &View<'_>,
        access: Access,
    ) -> Result<Cached> {
        // Hold a reference to the tree's current memtables and files, so that a blob file that the found
        // entry refers to is not removed before it is read.
        let sources = self.state.sources.load();
        let Cached::Ready(answer) = self.find(&sources, sought, view, access)? else {
            return Ok(Cached::WouldRead);
        };
        let Some((head, payload)) = answer else { return Ok(Cached::Ready(None)) };
        let value = match head.kind {
            Kind::BlobPointer => sources.blobs.read(&payload, sought.key, head.version, access)?,
            _ => Some(payload),
        };
        Ok(value.map_or(Cached::WouldRead, |value| Cached::Ready(Some(found(&head, value)))))
    }

    /// Returns a key's value as [`Scan::visit_sizes`](crate::Scan::visit_sizes) passes it, with its size, or `None` if
    /// the key has no value. May wait for the disk, but reads no blob files.
    ///
    /// # Errors
    /// As [`Tree::get`].
    pub fn get_with_size(&self, key: &[u8], view: &View<'_>) -> Result<Option<(Found, u64)>> {
        let sought =
            LookupRequest { key, hash: self.index_hash(key), keeps: None, in_memtables: false, warms: false };
        let sources = self.state.sources.load();
        let Cached::Ready(Some((head, payload))) = self.find(&sources, &sought, view, Access::Wait)? else {
            return Ok(None);
        };
        let (value_bytes, value) = match head.kind {
            Kind::BlobPointer => {
                (BlobPointer::decode(&payload).map_or(0, |blob| blob.value_bytes), Bytes::new())
            }
            _ => (payload.len() as u64, payload),
        };
        let bytes = key.len() as u64 + value_bytes + ENTRY_OVERHEAD_BYTES;
        Ok(Some(found(&head, value)).filter(Found::is_value).map(|found| (found, bytes)))
    }

    pub(super) fn version_by(
        &self,
        key: &[u8],
        view: &View<'_>,
        access: Access,
    ) -> Result<Cached<Option<FoundVersion>>> {
        let sought = match self.look_in_rows(key, view, Rows::get_head) {
            Ok(answer) => return Ok(Cached::Ready(answer.map(|(head, ())| FoundVersion::of(&head)))),
            Err(sought) => sought,
        };
        self.version_from_sources(&sought, view, access)
    }

    fn version_from_sources(
        &self,
        sought: &LookupRequest<'_, '_>,
        view: &View<'_>,
        access: Access,
    ) -> Result<Cached<Option<FoundVersion>>> {
        let sources = self.state.sources.load();
        Ok(match self.find(&sources, sought, view, access)? {
            Cached::Ready(answer) => Cached::Ready(answer.map(|(head, _)| FoundVersion::of(&head))),
            Cached::WouldRead => Cached::WouldRead,
        })
    }

    /// Returns the result from the row cache or, on a miss, the lookup to run on the memtables and tables.
    /// The tree's list of memtables and tables must be loaded after this call.
    fn look_in_rows<'t, 'k, T>(
        &'t self,
        key: &'k [u8],
        view: &View<'_>,
        look: impl FnOnce(&Rows, &RowKey<'_>) -> RowLookup<T>,
    ) -> std::result::Result<Answer<T>, LookupRequest<'t, 'k>> {
        let hash = self.index_hash(key);
        let newest = view.at == Version::MAX && view.hidden.is_empty() && view.snapshot.is_none();
        let newest = newest && self.past_since.is_none() || is_mutated(Mutation::RowForAnyView);
        let poisoned = || self.shared.log.is_poisoned() && !is_mutated(Mutation::RowAfterPoison);
        let rows =
            self.shared.rows.as_ref().filter(|_| newest && !poisoned() && !self.state.misses.are_expected());
        let known = rows.zip(self.state.era.now()).map(|(rows, era)| {
            let key = RowKey { tree: self.state.id, era, hash, key };
            (rows, key, look(rows, &key))
        });
        match known {
            Some((_, _, RowLookup::Answer(answer))) => {
                self.state.misses.note(hash, false);
                Ok(answer)
            }
            Some((rows, row, RowLookup::Unknown(Some(stamp)))) => Err(LookupRequest {
                key,
                hash,
                keeps: Some((rows, row, stamp)),
                in_memtables: false,
                warms: true,
            }),
            _ => Err(LookupRequest { key, hash, keeps: None, in_memtables: false, warms: true }),
        }
    }

    /// Searches the memtables and tables in `sources`. These were loaded before the read sequence is taken
    /// here, so any writes that they lack are the most recent ones, never older ones.
    fn find(
        &self,
        sources: &Sources,
        sought: &LookupRequest<'_, '_>,
        view: &View<'_>,
        access: Access,
    ) -> Result<Cached<Answer<Bytes>>> {
        let upto = view.snapshot.map_or_else(|| self.shared.visible(), |s| s.sequence());
        self.state.check_readable(view.at)?;
        let visibility = Visibility { at: view.at, upto, hidden: view.hidden };
        let cleared = sources.clears.as_ref().and_then(|clears| clears.seen(&visibility));
        let mut lookup = Lookup::new(visibility);
        let in_memory = find_in_memory(sources, sought, view.at, &mut lookup)?;
        let key = TableLookup::new(sought.key, view.at, upto);
        if in_memory != Some(Step::Done)
            && (sought.in_memtables
                || find_in_tables(sources, &key, access, &mut lookup)? == LookupOutcome::WouldRead)
        {
            return Ok(Cached::WouldRead);
        }
        if let wanted @ Wanted::WithPast { .. } = self.wanted_by(sources, view)
            && find_in_past(sources, wanted, &key, access, &mut lookup)? == LookupOutcome::WouldRead
        {
            return Ok(Cached::WouldRead);
        }
        let mut answer = lookup.into_best();
        if let Some(cleared) = cleared
            && answer.as_ref().is_none_or(|(head, _)| cleared.deletes(head))
        {
            // A clear, which deletes the whole tree, is returned as a tombstone for every key, so that the
            // result does not depend on what existed before or what compaction has removed.
            let (version, sequence) = (cleared.version, cleared.sequence);
            let head =
                Head { version, sequence, kind: Kind::Tombstone, late: false, expires_at: None, tag: 0 };
            answer = Some((head, Bytes::new()));
        }
        if !sought.in_memtables && view.snapshot.is_none() {
            self.state.misses.note(sought.hash, answer.is_none());
        }
        // Do not cache tombstones or purge markers: the row would outlive them when compaction drops them.
        let is_marker = |keys: PurgeKeys| sought.key.starts_with(&[keys.marker]);
        if let Some((rows, key, stamp)) = &sought.keeps
            && !self.shared.settings.purge.is_some_and(is_marker)
            && answer.as_ref().is_none_or(|(head, _)| head.kind == Kind::Value)
            && rows.keep(key, *stamp, answer.as_ref().map(|(head, value)| (*head, &**value)))
            && answer.is_some()
            && sought.warms
        {
            self.shared.note_cold_read(in_memory != Some(Step::Done));
        }
        Ok(Cached::Ready(answer))
    }
}

fn found(head: &Head, value: Bytes) -> Found {
    FoundVersion::of(head).with_value(value)
}

/// Offers the memtables' entries to the lookup and returns its last step, or `None` if they have no entry for
/// the key.
fn find_in_memory(
    sources: &Sources,
    sought: &LookupRequest<'_, '_>,
    at: Version,
    lookup: &mut Lookup<'_>,
) -> Result<Option<Step>> {
    let mut last = None;
    for memtable in sources.memtables() {
        memtable.lookup(sought.key, sought.hash, at, &mut |head, payload| {
            let step = lookup.offer(head, || Ok(payload()))?;
            last = Some(step);
            Ok(if step == Step::Next { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;
        if last == Some(Step::Done) {
            break;
        }
    }
    Ok(last)
}

fn find_in_tables(
    sources: &Sources,
    key: &TableLookup<'_>,
    access: Access,
    lookup: &mut Lookup<'_>,
) -> Result<LookupOutcome> {
    for level in 0..LEVELS {
        let candidates = match level {
            0 => sources.levels.level(0),
            _ => sources.levels.covering(level, key.key).map_or(&[][..], std::slice::from_ref),
        };
        for file in candidates {
            match find_in_table(file, key, access, lookup)? {
                None => return Ok(LookupOutcome::WouldRead),
                Some(Step::Done) => return Ok(LookupOutcome::Done),
                Some(Step::Next | Step::NextSource) => {}
            }
        }
    }
    Ok(LookupOutcome::Done)
}

/// Searches every run that may have a higher version than the best so far.
fn find_in_past(
    sources: &Sources,
    wanted: Wanted,
    key: &TableLookup<'_>,
    access: Access,
    lookup: &mut Lookup<'_>,
) -> Result<LookupOutcome> {
    for run in sources.runs_with(wanted) {
        if lookup.best_version() < Some(run.largest_version)
            && let Some(file) = run.covering(key.key)
            && find_in_table(file, key, access, lookup)?.is_none()
        {
            return Ok(LookupOutcome::WouldRead);
        }
    }
    Ok(LookupOutcome::Done)
}

/// Offers a table's entries to the lookup and returns its last step, or `None` if that needs disk I/O that is
/// not allowed.
fn find_in_table(
    file: &TableFile,
    key: &TableLookup<'_>,
    access: Access,
    lookup: &mut Lookup<'_>,
) -> Result<Option<Step>> {
    if !file.meta.properties.covers(key.key) {
        return Ok(Some(Step::Next));
    }
    let table = match (access, file.table_if_open()) {
        (_, Some(table)) => table,
        (Access::Wait, None) => file.table()?,
        (Access::Cached, None) => return Ok(None),
    };
    let mut outcome = Ok(Step::Next);
    // The sequences in an ingested table belong to another store.
    let max_sequence = if file.foreign.is_some() { Sequence::MAX } else { key.max_sequence };
    let mut key = *key;
    key.max_sequence = max_sequence;
    let looked = table.get(&key, access, &mut |candidate| {
        let mut head = candidate.head;
        head.late |= file.is_all_late();
        if let Some(foreign) = file.foreign {
            // The table is from another store, whose sequences are unrelated to ours.
            head.sequence = 0;
            if head.version > foreign.ceiling {
                return ControlFlow::Continue(());
            }
        }
        outcome = lookup.offer(&head, || candidate.payload());
        if matches!(outcome, Ok(Step::Next)) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    match looked {
        LookupOutcome::Done => outcome.map(Some),
        LookupOutcome::WouldRead => Ok(None),
    }
}
