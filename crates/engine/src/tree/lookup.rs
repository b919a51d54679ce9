//! Point lookups, which search the hot objects, the memtables and the tables.

use super::{Sources, Tree, Wanted};
use crate::error::Result;
use crate::iter::{ENTRY_OVERHEAD_BYTES, Lookup, Step, Visibility};
use crate::mutations::{Mutation, has_test_mutation};
use crate::objects::{AdmissionTicket, NewObject, Object};
use crate::options::PurgeKeys;
use crate::sst::{Access, BlobPointer, Head, Lookup as TableLookup, LookupOutcome};
use crate::types::{Kind, Sequence, Version};
use crate::version::{LEVELS, TableFile};
use crate::view::{Cached, Found, FoundKind, FoundVersion, View};
use arc_swap::Guard;
use bytes::Bytes;
use std::ops::ControlFlow;
use std::sync::Arc;

/// Whether the entry that a lookup finds in the memtables or tables becomes a hot object.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Admit {
    IfNewest,
    Never,
}

/// A lookup that no hot object has answered.
struct LookupRequest<'k> {
    key: &'k [u8],
    hash: u64,
    /// Holding these keeps a blob file that the found entry refers to from being removed before it is read.
    sources: Guard<Arc<Sources>>,
    upto: Sequence,
    ticket: Option<AdmissionTicket>,
}

/// The outcome of the first step of a lookup: a hot object has answered it, or the sources must be searched.
enum LookupStart<'k, T> {
    Answered(T),
    Request(LookupRequest<'k>),
}

impl Tree {
    /// Returns the entry that the view sees for a key, from its hot object (a cached copy of its newest entry) or else
    /// from the memtables and tables. `admit` decides whether the entry may become a hot object.
    pub(super) fn get_by(&self, key: &[u8], view: &View<'_>, access: Access, admit: Admit) -> Result<Cached> {
        let copy = |object: Object<'_>| found(&object.head(), Bytes::copy_from_slice(object.value()));
        match self.begin_lookup(key, view, admit, copy)? {
            LookupStart::Answered(found) => Ok(Cached::Ready(Some(found))),
            LookupStart::Request(request) => self.get_from_sources(&request, view, access),
        }
    }

    /// Looks up the newest entry of a key without waiting for the disk, and returns its metadata. If it is a value,
    /// calls `begin` with its length and then appends it to `out`.
    pub(super) fn append_by(
        &self,
        key: &[u8],
        out: &mut Vec<u8>,
        begin: &dyn Fn(&mut Vec<u8>, usize),
    ) -> Result<Cached<Option<FoundVersion>>> {
        let view = View::newest();
        let mut append = |value: &[u8]| {
            begin(out, value.len());
            out.extend_from_slice(value);
        };

        // The closure runs if a hot object, the cached copy of a key's newest entry, answers the lookup.
        let start = self.begin_lookup(key, &view, Admit::IfNewest, |object| {
            append(object.value());
            FoundVersion::of(&object.head())
        })?;
        let request = match start {
            LookupStart::Answered(found) => return Ok(Cached::Ready(Some(found))),
            LookupStart::Request(request) => request,
        };

        let Cached::Ready(found) = self.get_from_sources(&request, &view, Access::Cached)? else {
            return Ok(Cached::WouldRead);
        };
        if let Some(found) = &found
            && found.kind == FoundKind::Value
        {
            append(&found.value);
        }
        Ok(Cached::Ready(found.map(|found| found.without_value())))
    }

    /// Searches the memtables and tables, and reads the value if it is in a blob file. Returns `WouldRead` if either
    /// step needs disk I/O that `access` forbids.
    fn get_from_sources(
        &self,
        request: &LookupRequest<'_>,
        view: &View<'_>,
        access: Access,
    ) -> Result<Cached> {
        let Cached::Ready(answer) = self.find(request, view, access)? else {
            return Ok(Cached::WouldRead);
        };
        let Some((head, payload)) = answer else { return Ok(Cached::Ready(None)) };

        let value = match head.kind {
            Kind::BlobPointer => request.sources.blobs.read(&payload, request.key, head.version, access)?,
            _ => Some(payload),
        };
        let Some(value) = value else { return Ok(Cached::WouldRead) };
        Ok(Cached::Ready(Some(found(&head, value))))
    }

    /// Returns a key's value as [`Scan::visit_sizes`](crate::Scan::visit_sizes) passes it, with its size, or `None` if
    /// the key has no value. May wait for the disk, but reads no blob files.
    ///
    /// The size includes the key and a fixed overhead. A value that is in a blob file counts in full, but is
    /// returned empty.
    ///
    /// # Errors
    /// As [`Tree::get`].
    pub fn get_with_size(&self, key: &[u8], view: &View<'_>) -> Result<Option<(Found, u64)>> {
        let copy = |object: Object<'_>| (object.head(), Bytes::copy_from_slice(object.value()));
        let (head, payload) = match self.begin_lookup(key, view, Admit::Never, copy)? {
            LookupStart::Answered(entry) => entry,
            LookupStart::Request(request) => match self.find(&request, view, Access::Wait)? {
                Cached::Ready(Some(entry)) => entry,
                _ => return Ok(None),
            },
        };

        let (value_bytes, value) = match head.kind {
            Kind::BlobPointer => {
                (BlobPointer::decode(&payload).map_or(0, |blob| blob.value_bytes), Bytes::new())
            }
            _ => (payload.len() as u64, payload),
        };
        let bytes = key.len() as u64 + value_bytes + ENTRY_OVERHEAD_BYTES;
        let entry = found(&head, value);
        Ok(entry.is_value().then_some((entry, bytes)))
    }

    /// Returns the metadata of the entry that the view sees for a key, without reading a blob file. `admit` decides
    /// whether the entry may become a hot object.
    pub(super) fn version_by(
        &self,
        key: &[u8],
        view: &View<'_>,
        access: Access,
        admit: Admit,
    ) -> Result<Cached<Option<FoundVersion>>> {
        let request = match self.begin_lookup(key, view, admit, |object| FoundVersion::of(&object.head()))? {
            LookupStart::Answered(found) => return Ok(Cached::Ready(Some(found))),
            LookupStart::Request(request) => request,
        };

        Ok(match self.find(&request, view, access)? {
            Cached::Ready(answer) => Cached::Ready(answer.map(|(head, _)| FoundVersion::of(&head))),
            Cached::WouldRead => Cached::WouldRead,
        })
    }

    /// Passes the key's hot object to `read` if the view sees it, and otherwise prepares the search of the sources.
    ///
    /// A hot object is the newest entry of a recently used key, which the tree keeps in a hash table in front of
    /// its sources (memtables and tables). With a ticket, the entry that the search finds may become one.
    #[inline]
    fn begin_lookup<'k, T>(
        &self,
        key: &'k [u8],
        view: &View<'_>,
        admit: Admit,
        read: impl FnOnce(Object<'_>) -> T,
    ) -> Result<LookupStart<'k, T>> {
        let hash = self.index_hash(key);
        let mut locked = self.shared.lock(&self.state);
        let upto = self.read_sequence(view);

        // An object cannot answer for an earlier state, which may have had a higher version that was then retracted. A
        // failure of the log moves the read sequence back to such a state, so the log is checked after the sequence is taken.
        let reads_present = (view.snapshot.is_none() || has_test_mutation(Mutation::ObjectForAnyView))
            && (!self.shared.log.is_poisoned() || has_test_mutation(Mutation::ObjectAfterPoison));

        let is_visible = |head: &Head| {
            let is_in_view =
                head.sequence <= upto && head.version <= view.at && !view.hidden.contains(&head.version);
            reads_present && (is_in_view || has_test_mutation(Mutation::ObjectForAnyView))
        };
        if let Some(object) = locked.object(hash, key, is_visible) {
            self.state.check_readable(view.at)?;
            return Ok(LookupStart::Answered(read(object)));
        }

        // A compaction drops the entries that later writes have replaced. With a sequence that is older than the sources, this
        // read could need such an entry, so the sequence is taken again after them.
        let sources = self.state.sources.load();
        let upto = self.read_sequence(view);

        let is_newest =
            reads_present && view.at == Version::MAX && view.hidden.is_empty() && self.past_since.is_none();
        let ticket = if is_newest && admit == Admit::IfNewest { locked.admission_ticket(upto) } else { None };
        Ok(LookupStart::Request(LookupRequest { key, hash, sources, upto, ticket }))
    }

    /// Searches the memtables, the tables and, if the view needs it, the past for the entry that the view sees.
    /// Returns it with its payload, which may be a blob pointer, and makes it a hot object if the request allows
    /// that. Returns `WouldRead` if the search needs disk I/O that `access` forbids.
    ///
    /// The past consists of tables with old entries that only reads of earlier states need. A hot object is a key's
    /// newest entry, kept in memory so that later lookups need no search.
    fn find(
        &self,
        request: &LookupRequest<'_>,
        view: &View<'_>,
        access: Access,
    ) -> Result<Cached<Option<(Head, Bytes)>>> {
        crate::schedule::switch_point();
        let sources = &**request.sources;
        self.state.check_readable(view.at)?;

        let visibility = Visibility { at: view.at, upto: request.upto, hidden: view.hidden };
        let cleared = sources.clears.as_ref().and_then(|clears| clears.seen(&visibility));

        let mut lookup = Lookup::new(visibility);
        let key = || TableLookup::new(request.key, view.at, request.upto);
        let is_done = find_in_memory(request, view.at, &mut lookup)? == Some(Step::Done);
        if !is_done && find_in_tables(sources, &key(), access, &mut lookup)? == LookupOutcome::WouldRead {
            return Ok(Cached::WouldRead);
        }

        if let wanted @ Wanted::WithPast { .. } = self.wanted_by(sources, view)
            && find_in_past(sources, wanted, &key(), access, &mut lookup)? == LookupOutcome::WouldRead
        {
            return Ok(Cached::WouldRead);
        }

        let mut answer = lookup.into_best();
        if let Some(cleared) = cleared
            && answer.as_ref().is_none_or(|(head, _)| cleared.deletes(head))
        {
            // A clear, which deletes the whole tree, is returned as a tombstone for every key, so that the
            // result does not depend on what existed before or what compaction has removed.
            let head = Head {
                version: cleared.version,
                sequence: cleared.sequence,
                kind: Kind::Tombstone,
                late: false,
                expires_at: None,
                tag: 0,
            };
            answer = Some((head, Bytes::new()));
        }

        if let Some((head, value)) = &answer {
            self.admit(request, head, value);
        }
        Ok(Cached::Ready(answer))
    }

    /// Caches the entry that a lookup has found as a hot object, if it can be one and there is room. The request has a
    /// ticket for this only if it read the newest state.
    fn admit(&self, request: &LookupRequest<'_>, head: &Head, value: &[u8]) {
        let Some(ticket) = request.ticket else { return };
        // Compaction drops a purge marker (a range deletion) once it is applied, and its object would outlive it.
        let is_marker = |keys: PurgeKeys| request.key.starts_with(&[keys.marker]);

        let object = NewObject { head, hash: request.hash, key: request.key, value };
        if object.is_allowed()
            && !self.shared.settings.purge.is_some_and(is_marker)
            && self.shared.files.cache.request_room_for_object()
        {
            self.shared.lock(&self.state).admit(ticket, object);
        }
    }
}

fn found(head: &Head, value: Bytes) -> Found {
    FoundVersion::of(head).with_value(value)
}

/// Offers the key's entries up to the version `at` in the memtables to the lookup, newest memtable first. The lookup
/// keeps the best one, and answers each with a step: go on, skip to the next memtable, or stop. Returns the last step,
/// or `None` if there is no such entry.
fn find_in_memory(request: &LookupRequest<'_>, at: Version, lookup: &mut Lookup<'_>) -> Result<Option<Step>> {
    let mut last_step = None;
    for memtable in request.sources.memtables() {
        memtable.lookup(request.key, request.hash, at, &mut |head, payload| {
            let step = lookup.offer(head, || Ok(payload()))?;
            last_step = Some(step);
            Ok(if step == Step::Next { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;

        if last_step == Some(Step::Done) {
            break;
        }
    }
    Ok(last_step)
}

/// Offers the tables' entries to the lookup, level by level, until it is done.
fn find_in_tables(
    sources: &Sources,
    key: &TableLookup<'_>,
    access: Access,
    lookup: &mut Lookup<'_>,
) -> Result<LookupOutcome> {
    for level in 0..LEVELS {
        // The tables of level 0 may overlap. In a deeper level, at most one table covers the key.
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

/// Offers the lookup the entries of every wanted run of the past (tables of old versions) that may have a higher
/// version than the best so far. Returns `WouldRead` if a table needs disk I/O that `access` forbids.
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

    let mut key = *key;
    if file.foreign.is_some() {
        // The sequences in an ingested table belong to another store.
        key.max_sequence = Sequence::MAX;
    }

    let mut last_step = Ok(Step::Next);
    let table_outcome = table.get(&key, access, &mut |candidate| {
        let mut head = candidate.head;
        // A lookup does not stop at a late entry, because an older table may have a higher version of its key.
        head.late |= file.is_all_late();
        if let Some(foreign) = file.foreign {
            // The table is from another store, whose sequences are unrelated to ours.
            head.sequence = 0;
            // The ingestion admitted only the versions up to its ceiling.
            if head.version > foreign.ceiling {
                return ControlFlow::Continue(());
            }
        }

        last_step = lookup.offer(&head, || candidate.payload());
        if matches!(last_step, Ok(Step::Next)) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;

    match table_outcome {
        LookupOutcome::Done => last_step.map(Some),
        LookupOutcome::WouldRead => Ok(None),
    }
}
