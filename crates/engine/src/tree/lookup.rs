//! The way of a lookup of one key: hot rows, memtables, tables.

use super::{Sources, Tree};
use crate::cache::{Answer, Begin, Known, RowKey, Rows};
use crate::checksum::key_hash;
use crate::error::Result;
use crate::iter::{Lookup, Step, Visibility};
use crate::mutations::{Mutation, is_mutated};
use crate::options::PurgeKeys;
use crate::sst::{Access, Head, Looked, Lookup as TableLookup};
use crate::types::{Kind, Sequence, Version};
use crate::version::{LEVELS, TableFile};
use crate::view::{Cached, Found, FoundKind, FoundVersion, View};
use bytes::Bytes;
use std::ops::ControlFlow;

/// A key that is looked for.
struct Sought<'t, 'k> {
    key: &'k [u8],
    hash: u64,
    /// Where the answer is to be kept, and under which stamp.
    keeps: Option<(&'t Rows, RowKey<'k>, u64)>,
    /// Only memtables are asked.
    in_memtables: bool,
    /// Whether it counts as a reason to warm the store. What a writer asks for is about to change.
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

    /// A key in the memtables. Meanwhile the line of the hot rows is loaded that its write will change.
    fn sought_by_writer<'k>(&self, key: &'k [u8]) -> Sought<'_, 'k> {
        let hash = key_hash(key);
        self.shared.rows.iter().for_each(|rows| rows.prefetch_index(&[hash]));
        Sought { key, hash, keeps: None, in_memtables: true, warms: false }
    }

    /// The newest state, for a caller that writes the key next.
    pub(super) fn get_by_writer(&self, key: &[u8]) -> Result<Cached> {
        let (sought, view) = (self.sought_by_writer(key), View::newest());
        if let found @ Cached::Ready(_) = self.get_from_sources(&sought, &view, Access::Cached)? {
            return Ok(found);
        }
        match self.look_in_rows(key, &view, Rows::get) {
            Ok(answer) => Ok(Cached::Ready(answer.map(|(head, value)| found(&head, value.into())))),
            Err(sought) => self.get_from_sources(&Sought { warms: false, ..sought }, &view, Access::Cached),
        }
    }

    /// The newest version, for a caller that writes the key next: no row is kept, which the write would take out again.
    pub(super) fn version_by_writer(&self, key: &[u8]) -> Result<Cached<Option<FoundVersion>>> {
        let (sought, view) = (self.sought_by_writer(key), View::newest());
        if let found @ Cached::Ready(_) = self.version_from_sources(&sought, &view, Access::Cached)? {
            return Ok(found);
        }
        match self.look_in_rows(key, &view, Rows::get_head) {
            Ok(answer) => Ok(Cached::Ready(answer.map(|(head, ())| found_version(&head)))),
            Err(sought) => {
                self.version_from_sources(&Sought { keeps: None, ..sought }, &view, Access::Cached)
            }
        }
    }

    pub(super) fn append_by(
        &self,
        key: &[u8],
        out: &mut Vec<u8>,
        begin: &Begin<'_>,
    ) -> Result<Cached<Option<FoundVersion>>> {
        let view = View::newest();
        let sought = match self.look_in_rows(key, &view, |rows, key| rows.append(key, out, begin)) {
            Ok(answer) => return Ok(Cached::Ready(answer.map(|(head, ())| found_version(&head)))),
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

    /// What the hot rows don't know.
    fn get_from_sources(&self, sought: &Sought<'_, '_>, view: &View<'_>, access: Access) -> Result<Cached> {
        // The sources keep the blob file in place that the entry may point into.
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

    pub(super) fn version_by(
        &self,
        key: &[u8],
        view: &View<'_>,
        access: Access,
    ) -> Result<Cached<Option<FoundVersion>>> {
        let sought = match self.look_in_rows(key, view, Rows::get_head) {
            Ok(answer) => return Ok(Cached::Ready(answer.map(|(head, ())| found_version(&head)))),
            Err(sought) => sought,
        };
        self.version_from_sources(&sought, view, access)
    }

    fn version_from_sources(
        &self,
        sought: &Sought<'_, '_>,
        view: &View<'_>,
        access: Access,
    ) -> Result<Cached<Option<FoundVersion>>> {
        let sources = self.state.sources.load();
        Ok(match self.find(&sources, sought, view, access)? {
            Cached::Ready(answer) => Cached::Ready(answer.map(|(head, _)| found_version(&head))),
            Cached::WouldRead => Cached::WouldRead,
        })
    }

    /// The answer of the hot rows, or what to look for in the sources: they are to be loaded after this.
    fn look_in_rows<'t, 'k, T>(
        &'t self,
        key: &'k [u8],
        view: &View<'_>,
        look: impl FnOnce(&Rows, &RowKey<'_>) -> Known<T>,
    ) -> std::result::Result<Answer<T>, Sought<'t, 'k>> {
        let hash = key_hash(key);
        let newest = view.at == Version::MAX && view.hidden.is_empty() && view.snapshot.is_none();
        let newest = newest || is_mutated(Mutation::RowForAnyView);
        let poisoned = || self.shared.log.is_poisoned() && !is_mutated(Mutation::RowAfterPoison);
        let rows =
            self.shared.rows.as_ref().filter(|_| newest && !poisoned() && !self.state.misses.are_expected());
        let known = rows.zip(self.state.era.now()).map(|(rows, era)| {
            let key = RowKey { tree: self.state.id, era, hash, key };
            (rows, key, look(rows, &key))
        });
        match known {
            Some((_, _, Known::Answer(answer))) => {
                self.state.misses.note(hash, false);
                Ok(answer)
            }
            Some((rows, row, Known::Unknown(Some(stamp)))) => {
                Err(Sought { key, hash, keeps: Some((rows, row, stamp)), in_memtables: false, warms: true })
            }
            _ => Err(Sought { key, hash, keeps: None, in_memtables: false, warms: true }),
        }
    }

    /// The sources were loaded before: what they lack is then newer than the sequence that is read at, never older.
    fn find(
        &self,
        sources: &Sources,
        sought: &Sought<'_, '_>,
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
                || find_in_tables(sources, &key, access, &mut lookup)? == Looked::WouldRead)
        {
            return Ok(Cached::WouldRead);
        }
        let mut answer = lookup.into_best();
        if let Some(cleared) = cleared
            && answer.as_ref().is_none_or(|(head, _)| cleared.deletes(head))
        {
            // A clear answers as a tombstone, for every key, so that the answer does not depend on what was there or what compaction removed.
            let (version, sequence) = (cleared.version, cleared.sequence);
            let head =
                Head { version, sequence, kind: Kind::Tombstone, late: false, expires_at: None, tag: 0 };
            answer = Some((head, Bytes::new()));
        }
        if !sought.in_memtables {
            self.state.misses.note(sought.hash, answer.is_none());
        }
        // A row would outlive a tombstone or purge marker that compaction purges.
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
    let FoundVersion { version, sequence, kind, expires_at, tag } = found_version(head);
    Found { version, sequence, kind, value, expires_at, tag }
}

fn found_version(head: &Head) -> FoundVersion {
    let &Head { version, sequence, expires_at, tag, kind, .. } = head;
    FoundVersion { version, sequence, kind: FoundKind::of(kind), expires_at, tag }
}

/// How the memtables' entries change the lookup; `None` if they have none of the key.
fn find_in_memory(
    sources: &Sources,
    sought: &Sought<'_, '_>,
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
) -> Result<Looked> {
    for level in 0..LEVELS {
        let candidates = match level {
            0 => sources.levels.level(0),
            _ => sources.levels.covering(level, key.key).map_or(&[][..], std::slice::from_ref),
        };
        for file in candidates {
            match find_in_table(file, key, access, lookup)? {
                None => return Ok(Looked::WouldRead),
                Some(Step::Done) => return Ok(Looked::Done),
                Some(Step::Next | Step::NextSource) => {}
            }
        }
    }
    Ok(Looked::Done)
}

/// How a table's entries change the lookup; `None` if the disk would have to be waited for.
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
    // Sequences of a table that came from elsewhere count another store's writes.
    let max_sequence = if file.foreign.is_some() { Sequence::MAX } else { key.max_sequence };
    let mut key = *key;
    key.max_sequence = max_sequence;
    let looked = table.get(&key, access, &mut |candidate| {
        let mut head = candidate.head;
        head.late |= file.is_all_late();
        if let Some(foreign) = file.foreign {
            // It came from another store, whose order of writes says nothing about ours.
            head.sequence = 0;
            if head.version > foreign.ceiling {
                return ControlFlow::Continue(());
            }
        }
        outcome = lookup.offer(&head, || candidate.payload());
        if matches!(outcome, Ok(Step::Next)) { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    match looked {
        Looked::Done => outcome.map(Some),
        Looked::WouldRead => Ok(None),
    }
}
