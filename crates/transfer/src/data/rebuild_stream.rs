//! The commands that build a stream with its consumer groups, a piece at a time.

use super::batch::Batch;
use super::record::stream_id_text;
use super::value::{PIECE_BYTES, Value, state_bytes};
use crate::error::Result;
use kvorum_model::rdb::{DumpedGroup, DumpedPending, DumpedStream, Element, save_stream};

/// Groups up to this size travel in one `RESTORE`, which alone keeps the times of their consumers.
const RESTORED_BYTES_MAX: u64 = 32 << 10;

const BATCH_COMMANDS: usize = 2000;
const PLACEHOLDERS_MAX: usize = 500;

/// A pending entry of a group.
type Claim<'s> = (&'s DumpedGroup, &'s DumpedPending);

struct Builder<'b> {
    key: &'b [u8],
    batch: Batch,
    each: &'b mut dyn FnMut(&Batch) -> Result<()>,
    has_entries: bool,
    /// The ids of the entries that exist only to be claimed, because no command can make a deleted entry pending.
    placeholders: Vec<String>,
}

/// Passes `each` the commands that create a stream under a key that does not exist.
pub(super) fn rebuild_stream(
    key: &[u8],
    value: &Value,
    state: &DumpedStream,
    each: &mut dyn FnMut(&Batch) -> Result<()>,
) -> Result<()> {
    // One `RESTORE` creates the empty stream with its groups. If that would be too large, the pending entries are
    // claimed by commands instead, and if necessary the groups are created by commands too. The stream's ids start at
    // zero, because `XADD` accepts only ids above the last one, and are set after the entries have been added.
    let mut restored = DumpedStream { last_id: 0, max_deleted_id: 0, ..state.clone() };
    let mut claims: Vec<Claim<'_>> = Vec::new();
    if state_bytes(&restored) > RESTORED_BYTES_MAX {
        for group in &mut restored.groups {
            group.pending = Vec::new();
        }
        for group in &state.groups {
            claims.extend(group.pending.iter().map(|pending| (group, pending)));
        }
        claims.sort_by_key(|(_, pending)| pending.id);
    }

    let mut groups_to_create: &[DumpedGroup] = &[];
    if state_bytes(&restored) > RESTORED_BYTES_MAX {
        restored.groups.clear();
        groups_to_create = &state.groups;
    }
    each(&Batch::of(&[b"RESTORE", key, b"0", &save_stream(&restored)]))?;

    let mut builder =
        Builder { key, batch: Batch::default(), each, has_entries: false, placeholders: Vec::new() };
    for group in groups_to_create {
        builder.create_group(group)?;
    }
    builder.add_entries(value, &claims)?;
    builder.set_ids(state)?;
    for group in groups_to_create {
        builder.set_position(group)?;
    }

    // Pass on the last, partly filled batch.
    (builder.each)(&builder.batch)
}

impl Builder<'_> {
    /// Appends a command to the batch. A full batch is first passed to `each`.
    fn push(&mut self, words: &[&[u8]]) -> Result<()> {
        if self.batch.len() >= BATCH_COMMANDS || self.batch.bytes.len() >= PIECE_BYTES {
            (self.each)(&std::mem::take(&mut self.batch))?;
        }
        self.batch.push(words);
        Ok(())
    }

    fn create_group(&mut self, group: &DumpedGroup) -> Result<()> {
        self.push(&[b"XGROUP", b"CREATE", self.key, &group.name, b"0"])?;
        for consumer in &group.consumers {
            self.push(&[b"XGROUP", b"CREATECONSUMER", self.key, &group.name, &consumer.name])?;
        }
        Ok(())
    }

    /// Adds the stream's entries, and makes those in `claims` pending in their consumer groups, even if they have been
    /// deleted from the stream. `claims` are ordered by id.
    fn add_entries(&mut self, value: &Value, claims: &[Claim<'_>]) -> Result<()> {
        let mut by_entry = claims.chunk_by(|(_, one), (_, next)| one.id == next.id).peekable();
        let id_of = |claims: &[Claim<'_>]| {
            let (_, pending) = claims[0];
            pending.id
        };

        value.for_each_piece(&mut |elements| {
            for element in elements {
                let Element::Entry(id, fields) = *element else { unreachable!("a stream has only entries") };
                while let Some(deleted) = by_entry.next_if(|claims| id_of(claims) < id) {
                    self.claim_deleted(id_of(deleted), deleted)?;
                }

                self.add_entry(id, fields)?;
                self.claim(by_entry.next_if(|claims| id_of(claims) == id).unwrap_or_default())?;
            }
            Ok(())
        })?;

        for deleted in by_entry {
            self.claim_deleted(id_of(deleted), deleted)?;
        }
        self.remove_placeholders()
    }

    /// Appends the `XADD` of a real stream entry, as opposed to a placeholder for a deleted one.
    fn add_entry(&mut self, id: u128, fields: &[Vec<u8>]) -> Result<()> {
        // While the stream has only placeholders, they can be removed by trimming, which unlike `XDEL` does not raise the
        // stream's highest deleted id.
        if !self.has_entries {
            self.remove_placeholders()?;
            self.has_entries = true;
        }

        let id = stream_id_text(id);
        let mut words = vec![b"XADD", self.key, id.as_bytes()];
        words.extend(fields.iter().map(Vec::as_slice));
        self.push(&words)
    }

    /// Makes a deleted stream entry pending, by adding a placeholder with its id, which is claimed and later removed.
    fn claim_deleted(&mut self, id: u128, claims: &[Claim<'_>]) -> Result<()> {
        let id = stream_id_text(id);
        self.push(&[b"XADD", self.key, id.as_bytes(), b"", b""])?;
        self.claim(claims)?;

        self.placeholders.push(id);
        if self.placeholders.len() == PLACEHOLDERS_MAX {
            self.remove_placeholders()?;
        }
        Ok(())
    }

    /// Makes stream entries pending for their consumers, with their original delivery times and counts.
    fn claim(&mut self, claims: &[Claim<'_>]) -> Result<()> {
        for (group, pending) in claims {
            let DumpedPending { id, consumer, delivered_at, deliveries } = pending;
            let options =
                format!("0 {} TIME {delivered_at} RETRYCOUNT {deliveries} FORCE JUSTID", stream_id_text(*id));

            let mut words = vec![b"XCLAIM", self.key, &group.name, &group.consumers[*consumer].name];
            words.extend(options.split(' ').map(str::as_bytes));
            self.push(&words)?;
        }
        Ok(())
    }

    /// Deletes the stream entries that were added only to be claimed. They remain pending in their groups.
    fn remove_placeholders(&mut self) -> Result<()> {
        let ids = std::mem::take(&mut self.placeholders);
        if ids.is_empty() {
            return Ok(());
        }
        // Unlike `XDEL`, trimming leaves the highest deleted id at zero, to which no command could reset it.
        if !self.has_entries {
            return self.push(&[b"XTRIM", self.key, b"MAXLEN", b"0"]);
        }

        let mut words = vec![b"XDEL", self.key];
        words.extend(ids.iter().map(String::as_bytes));
        self.push(&words)
    }

    fn set_ids(&mut self, state: &DumpedStream) -> Result<()> {
        let last = stream_id_text(state.last_id);
        let deleted = stream_id_text(state.max_deleted_id);
        let options = format!("{last} ENTRIESADDED {} MAXDELETEDID {deleted}", state.entries_added);

        let mut words = vec![b"XSETID", self.key];
        words.extend(options.split(' ').map(str::as_bytes));
        self.push(&words)
    }

    /// Sets a group's last delivered id and its number of entries read, where -1 means unknown.
    ///
    /// This must follow `XSETID`, because Redis caps a group's `ENTRIESREAD` at the stream's `ENTRIESADDED`.
    fn set_position(&mut self, group: &DumpedGroup) -> Result<()> {
        let id = stream_id_text(group.last_id);
        let read = group.entries_read.map_or("-1".to_owned(), |count| count.to_string());
        self.push(&[
            b"XGROUP",
            b"SETID",
            self.key,
            &group.name,
            id.as_bytes(),
            b"ENTRIESREAD",
            read.as_bytes(),
        ])
    }
}
