//! The records in which a leader stores the replies of a call, together with its writes.
//!
//! ```text
//! key     := the key of an idempotency record for: "kvorum:call" · session (8) · slot (8) · index of the first command (4)
//! value   := number of the call (8) · one entry for each command, to the end
//! entry   := 0: no effect, reply not stored · 1: executed, reply not stored · 2 and a reply
//! ```
//!
//! The records of one call follow each other without gaps, and each ends with a write of its item. The items of a call
//! depend on each other, so those that are committed are the first ones.

use super::Call;
use super::local::LocalRecords;
use crate::route::wire::forward_codec::CommandOutcome;
use bytes::{BufMut, Bytes, BytesMut};
use kvorum_catalog::ShardId;
use kvorum_catalog::keys::KeyKind;
use kvorum_execute::codec::{DecodeError, Reader, reply, reply_bytes};
use kvorum_execute::idempotency::{CALL_KEYS, IdempotencyRecord};
use kvorum_execute::leader::{Evaluated, Item};
use kvorum_execute::limits::ITEM_BYTES_MAX;
use kvorum_model::{ErrorReply, Reply};
use smallvec::SmallVec;

/// The size up to which a record also stores the replies to reads. More would be replicated only for the
/// rare case that they are lost, and a read that cannot be repeated fails without harm.
const READ_BYTES_MAX: u64 = 16 << 10;

/// The size up to which a record is replicated even if the gateway node could keep it, which would save less than it costs.
pub(super) const SHORT_BYTES_MAX: usize = 128;

const NO_EFFECT: u8 = 0;
const EXECUTED: u8 = 1;
const REPLY: u8 = 2;

const REPLY_LOST: &str =
    "UNKNOWN the command was executed, but its reply was too large to be kept and was lost";

/// The place of a command in a call.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CallPosition<'c> {
    pub(crate) call: &'c Call,
    pub(crate) index: u32,
    /// Set if this node is the call's gateway node.
    pub(crate) local: Option<&'c LocalRecords>,
}

/// Where and for how long records are stored.
#[derive(Clone, Copy)]
pub(crate) struct RecordSettings {
    pub(crate) shard: ShardId,
    pub(crate) expires_at: u64,
    /// The size limit for the writes of one item.
    pub(crate) batch_bytes_max: u64,
}

/// Builds the records of consecutive commands. Between two rounds it keeps the replies that no item has stored yet.
#[derive(Default)]
pub(crate) struct CallRecorder {
    /// The index of the first command in `entries`.
    first: u32,
    entries: BytesMut,
    /// The same entries without their replies.
    bare_entries: SmallVec<u8, 32>,
    /// The size of the replies to reads in `entries`.
    read_bytes: u64,
}

impl CallRecorder {
    /// Stores the replies to the commands that are `done` in the log `items` that have their writes, so that a gateway
    /// node which loses them can get them again. `position` returns the place of a command in its call, if it has one,
    /// also for the commands that are not done yet. A call is one attempt at the forwarded commands of one connection.
    /// Replies after its last write are not stored, because these commands can be repeated.
    pub(crate) fn record<'c>(
        &mut self,
        settings: RecordSettings,
        is_read: impl Fn(usize) -> bool,
        position: impl Fn(usize) -> Option<CallPosition<'c>>,
        done: &[Evaluated],
        items: &mut [Item<'_>],
    ) {
        // Whether a command belongs to the same call as the one before it.
        let continues_call = |command: &usize| position(*command).is_some_and(|position| position.index > 0);
        // The index of the current call's next write in this round, or else of the command after the call or the round.
        let mut next_write = 0;
        let find_write = |from: usize| {
            let is_without_write = |command: &usize| {
                continues_call(command)
                    && done.get(*command).is_some_and(|evaluated| evaluated.item.is_none())
            };
            from + (from..).take_while(is_without_write).count()
        };

        for (command, evaluated) in done.iter().enumerate() {
            let Some(CallPosition { call, index, local }) = position(command) else { continue };
            if index == 0 {
                self.begin_record(0);
            }

            if next_write <= command {
                next_write = find_write(command + 1);
            }
            let has_no_later_write = !continues_call(&next_write);
            if evaluated.item.is_none() && has_no_later_write {
                continue;
            }

            let item = evaluated.item.and_then(|item| items.get_mut(item));
            // With a history, an item stores each key three times.
            let used = item.as_ref().map_or(0, |item| 3 * item.bytes as u64);
            let room = settings.batch_bytes_max.min(ITEM_BYTES_MAX).saturating_sub(used);
            let bytes_max = if is_read(command) { None } else { Some(room.max(READ_BYTES_MAX)) };
            self.add(evaluated, bytes_max);

            // A record ends with the call's last write in an item.
            let next_item =
                if has_no_later_write { None } else { done.get(next_write).and_then(|next| next.item) };
            if let Some(item) = item
                && next_item != evaluated.item
            {
                let key = record_key(call, self.first);
                let value = self.finish(call, local);
                item.bytes += key.len() + value.len();
                let record = IdempotencyRecord { key, value, expires_at: settings.expires_at };
                item.records.push((settings.shard, record));
                self.begin_record(index + 1);
            }
        }
    }

    fn begin_record(&mut self, first: u32) {
        self.first = first;
        self.read_bytes = 0;
        self.entries.clear();
        self.bare_entries.clear();
    }

    /// Appends a command's reply to the current record if it fits, and otherwise only whether the command has written.
    /// For a write, `bytes_max` is the size that the record may reach. It is `None` for a read, whose replies have
    /// their own limit.
    fn add(&mut self, evaluated: &Evaluated, bytes_max: Option<u64>) {
        // The bare entries say only which commands have written. They are replicated if the replies stay in memory.
        let bare_entry = if evaluated.item.is_some() { EXECUTED } else { NO_EFFECT };
        self.bare_entries.push(bare_entry);

        let bytes = reply_bytes(&evaluated.reply);
        let before = self.entries.len();
        // A record begins with the call's number, a `u64`. The replies to reads do not count towards `bytes_max`.
        let fits = match bytes_max {
            Some(bytes_max) => (size_of::<u64>() + before) as u64 - self.read_bytes + bytes <= bytes_max,
            None => self.read_bytes + bytes <= READ_BYTES_MAX,
        };
        if !fits {
            return self.entries.put_u8(bare_entry);
        }

        self.entries.put_u8(REPLY);
        reply::put(&evaluated.reply, &mut self.entries);
        if bytes_max.is_none() {
            self.read_bytes += (self.entries.len() - before) as u64;
        }
    }

    /// Returns the value of the record that is replicated.
    fn finish(&self, call: &Call, local: Option<&LocalRecords>) -> Vec<u8> {
        let is_long = self.entries.len() > SHORT_BYTES_MAX;
        let is_kept = is_long && local.is_some_and(|local| local.try_keep(self.first, &self.entries));
        let entries = if is_kept { &self.bare_entries[..] } else { &self.entries[..] };
        [&call.number.to_le_bytes(), entries].concat()
    }
}

fn record_key(call: &Call, first: u32) -> Vec<u8> {
    let session = call.session.to_le_bytes();
    let slot = call.slot.to_le_bytes();
    [&[KeyKind::Request as u8], CALL_KEYS, &session, &slot, &first.to_le_bytes()].concat()
}

/// Returns the outcomes of the leading commands of a call, up to its last write. `get` returns the value of a key. The
/// records of a call follow each other without gaps, and the key of each has the index of its first command.
pub(crate) fn recorded_outcomes<E: From<DecodeError>>(
    call: &Call,
    mut get: impl FnMut(&[u8]) -> Result<Option<Bytes>, E>,
) -> Result<Vec<CommandOutcome>, E> {
    let mut outcomes = Vec::new();
    while let Some(value) = get(&record_key(call, outcomes.len() as u32))? {
        let mut from = Reader::new(value);
        // A record with another number is left over from an earlier call in the same slot.
        if from.number()? != call.number || from.is_done() {
            break;
        }
        read_entries(&mut from, &mut outcomes)?;
    }
    Ok(outcomes)
}

/// Appends the outcome for each of a record's entries. If the reply to a command is not stored, the command is to be
/// repeated if it had no effect, and otherwise gets an `UNKNOWN` error.
pub(super) fn read_entries(from: &mut Reader, outcomes: &mut Vec<CommandOutcome>) -> Result<(), DecodeError> {
    while !from.is_done() {
        let outcome = match from.byte()? {
            NO_EFFECT => CommandOutcome::Again,
            EXECUTED => CommandOutcome::Reply(Reply::Error(ErrorReply::new(REPLY_LOST))),
            REPLY => CommandOutcome::Reply(reply::get(from)?),
            _ => return Err(DecodeError("an entry of a call")),
        };
        outcomes.push(outcome);
    }
    Ok(())
}
