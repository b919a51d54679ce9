//! Consumer groups: their state, their consumers, and the entries that were delivered but not yet
//! acknowledged.

use super::entries::Stream;
use super::id::{ID_BYTES, StreamId};
use super::record::{Reader, put_byte_string, put_id, put_optional_number};
use crate::context::Context;
use crate::element::Space;
use crate::element::put_varint;
use crate::error::{ErrorReply, Stop};
use crate::invariant::Invariant;
use bytes::Bytes;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::ops::ControlFlow;

/// The number of pending entries read per batch when some of them may be filtered out.
pub(super) const READ_TOGETHER: usize = 256;

const GROUPS: Space = Space(b'G');
const CONSUMERS: Space = Space(b'C');
const PENDING: Space = Space::PENDING;
const PENDING_BY_CONSUMER: Space = Space::PENDING_BY_CONSUMER;

/// The kinds of elements of a stream that hold the data of its consumer groups.
pub(super) const SPACES: [Space; 4] = [GROUPS, CONSUMERS, PENDING, PENDING_BY_CONSUMER];

/// The maximum length of a name that is stored in full in a key. For a longer name, the key has this many
/// bytes and a digest.
const NAME_BYTES_MAX: usize = 256;
const DIGEST_BYTES: usize = 16;

/// The interval at which the seen time is updated for a consumer that polls without receiving entries. Each
/// update is a write.
const SEEN_EVERY_MS: u64 = 10_000;

/// Encodes the name of a group or consumer for a key, prefixed with its length. A name longer than `NAME_BYTES_MAX` is
/// cut there, and followed by a digest of the whole name.
fn encode_name(name: &[u8]) -> Vec<u8> {
    let mut key = Vec::with_capacity(2 + name.len().min(NAME_BYTES_MAX + DIGEST_BYTES));
    let mut put = |parts: [&[u8]; 2]| {
        let length = u16::try_from(parts.iter().map(|part| part.len()).sum::<usize>()).unwrap_or(u16::MAX);
        key.extend_from_slice(&length.to_be_bytes());
        for part in parts {
            key.extend_from_slice(part);
        }
    };

    match name.split_at_checked(NAME_BYTES_MAX) {
        Some((begin, rest)) if !rest.is_empty() => {
            let digest = Sha256::digest(name);
            put([begin, digest.get(..DIGEST_BYTES).expect_or_default()]);
        }
        _ => put([name, b""]),
    }
    key
}

/// A consumer group that the running command has opened.
#[derive(Debug, Clone)]
pub(super) struct Group {
    pub(super) name: Vec<u8>,
    /// The id of the last entry that was delivered as new to any consumer.
    pub(super) last_id: StreamId,
    /// The number of entries added to the stream up to the last one delivered to this group, if that is
    /// known.
    pub(super) entries_read: Option<u64>,
    /// Number of pending entries.
    pub(super) pending: u64,
    pub(super) consumers: u64,
    /// An upper bound for the ids that have ever been pending in this group. Higher ids need no lookup in its
    /// pending entries.
    highest_ever_pending: StreamId,
    key: Vec<u8>,
    /// The group's encoded state as currently stored, kept to detect changes.
    stored: Bytes,
    /// This command's changes to consumers, by name.
    changes: BTreeMap<Vec<u8>, ConsumerChange>,
}

#[derive(Debug, Clone, Copy, Default)]
struct ConsumerChange {
    pending: i64,
    is_seen: bool,
    is_served: bool,
    is_active: bool,
}

/// A consumer.
#[derive(Debug, Clone)]
pub(super) struct Consumer {
    pub(super) name: Vec<u8>,
    /// When the consumer last tried to read entries, in Unix milliseconds.
    pub(super) seen_at: u64,
    /// When the consumer last received entries.
    pub(super) active_at: Option<u64>,
    pub(super) pending: u64,
}

/// A pending entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Pending {
    pub(super) consumer: Vec<u8>,
    pub(super) delivered_at: u64,
    pub(super) deliveries: u64,
}

impl Group {
    pub(super) fn new(name: &[u8], last_id: StreamId, entries_read: Option<u64>) -> Group {
        Group {
            name: name.to_vec(),
            last_id,
            entries_read,
            pending: 0,
            consumers: 0,
            highest_ever_pending: StreamId::ZERO,
            key: encode_name(name),
            stored: Bytes::new(),
            changes: BTreeMap::new(),
        }
    }

    /// Decodes the stored state of a consumer group. Returns `None` if it is damaged.
    fn read(value: &Bytes) -> Option<Group> {
        let mut reader = Reader::new(value);
        let name = reader.byte_string()?;
        Some(Group {
            last_id: reader.id()?,
            highest_ever_pending: reader.id()?,
            entries_read: reader.optional_number()?,
            pending: reader.number()?,
            consumers: reader.number()?,
            stored: value.clone(),
            ..Group::new(name, StreamId::ZERO, None)
        })
    }

    /// Encodes the state of a consumer group for storage. Its consumers and pending entries are stored separately.
    fn to_bytes(&self) -> Vec<u8> {
        let mut value = Vec::with_capacity(self.name.len() + 50);
        put_byte_string(&mut value, &self.name);
        put_id(&mut value, self.last_id);
        put_id(&mut value, self.highest_ever_pending);
        put_optional_number(&mut value, self.entries_read);
        put_varint(&mut value, self.pending);
        put_varint(&mut value, self.consumers);
        value
    }

    fn change(&mut self, consumer: &[u8]) -> &mut ConsumerChange {
        self.changes.entry(consumer.to_vec()).or_default()
    }

    /// Records that a consumer has tried to read entries. A missing consumer is created.
    pub(super) fn mark_seen(&mut self, consumer: &[u8]) {
        self.change(consumer).is_seen = true;
    }

    /// Records that a consumer has received entries. `became_pending` is set if they became its pending entries as a
    /// result.
    pub(super) fn mark_served(&mut self, consumer: &[u8], became_pending: bool) {
        let change = self.change(consumer);
        change.is_served = true;
        change.is_active |= became_pending;
    }
}

impl Consumer {
    /// Decodes the stored state of a consumer. Returns `None` if it is damaged.
    fn read(value: &[u8]) -> Option<Consumer> {
        let mut reader = Reader::new(value);
        Some(Consumer {
            name: reader.byte_string()?.to_vec(),
            seen_at: reader.number()?,
            active_at: reader.optional_number()?,
            pending: reader.number()?,
        })
    }

    fn to_bytes(&self) -> Vec<u8> {
        let mut value = Vec::with_capacity(self.name.len() + 20);
        put_byte_string(&mut value, &self.name);
        put_varint(&mut value, self.seen_at);
        put_optional_number(&mut value, self.active_at);
        put_varint(&mut value, self.pending);
        value
    }
}

impl Pending {
    /// Decodes the stored state of a pending entry. Returns `None` if it is damaged.
    fn read(value: &[u8]) -> Option<Pending> {
        let mut reader = Reader::new(value);
        Some(Pending {
            consumer: reader.byte_string()?.to_vec(),
            delivered_at: reader.number()?,
            deliveries: reader.number()?,
        })
    }

    fn to_bytes(&self) -> Vec<u8> {
        let mut value = Vec::with_capacity(self.consumer.len() + 10);
        put_byte_string(&mut value, &self.consumer);
        put_varint(&mut value, self.delivered_at);
        put_varint(&mut value, self.deliveries);
        value
    }

    /// Returns the milliseconds since the pending entry was delivered.
    pub(super) fn idle_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.delivered_at)
    }
}

/// Returns the error for a missing stream or group.
pub(super) fn no_group(key: &[u8], group: &[u8], hint: &str) -> ErrorReply {
    let [key, group] = [key, group].map(String::from_utf8_lossy);
    ErrorReply::new(format!("NOGROUP No such key '{key}' or consumer group '{group}'{hint}"))
}

impl<'r> Stream<'r> {
    pub(super) fn group(&self, context: &Context<'_, 'r>, name: &[u8]) -> Result<Option<Group>, Stop> {
        if self.state.groups == 0 {
            return Ok(None);
        }
        let value = self.element(context, GROUPS, &[&encode_name(name)])?;
        value.map(|value| Group::read(&value).ok_or_else(|| self.damaged())).transpose()
    }

    /// All groups, in the order of their names.
    pub(super) fn groups(&self, context: &Context<'_, 'r>) -> Result<Vec<Group>, Stop> {
        let mut groups = Vec::new();
        self.visit(context, &self.all(GROUPS), |_, value| {
            groups.push(Group::read(&value.to_bytes()).ok_or_else(|| self.damaged())?);
            Ok(ControlFlow::Continue(()))
        })?;
        groups.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(groups)
    }

    /// Writes a consumer group and this command's changes to its consumers, where they differ from what is stored.
    /// Returns the number of new consumers.
    pub(super) fn save_group(
        &mut self,
        context: &mut Context<'_, 'r>,
        mut group: Group,
    ) -> Result<u64, Stop> {
        let now_ms = context.now_ms();
        let former_consumers = group.consumers;
        for (name, change) in std::mem::take(&mut group.changes) {
            let key = encode_name(&name);
            let stored = self.element(context, CONSUMERS, &[&group.key, &key])?;
            let mut consumer = match &stored {
                Some(value) => Consumer::read(value).ok_or_else(|| self.damaged())?,
                None => {
                    group.consumers += 1;
                    Consumer { name, seen_at: now_ms, active_at: None, pending: 0 }
                }
            };

            consumer.pending = consumer.pending.saturating_add_signed(change.pending);
            // Active: entries have become pending for the consumer. Served: it has received any. Seen: it has tried to.
            if change.is_active {
                consumer.active_at = Some(now_ms);
            }
            // A consumer that only polls updates its seen time rarely, because each update is a write.
            let is_due = now_ms.abs_diff(consumer.seen_at) >= SEEN_EVERY_MS;
            if change.is_served || (change.is_seen && is_due) {
                consumer.seen_at = now_ms;
            }

            let value = consumer.to_bytes();
            if stored.is_none_or(|stored| stored != value) {
                self.set(context, CONSUMERS, &[&group.key, &key], value);
            }
        }

        let value = group.to_bytes();
        if group.stored != value {
            self.set(context, GROUPS, &[&group.key], value);
        }
        Ok(group.consumers - former_consumers)
    }

    /// Writes a new group with its consumers and pending entries. The last of `pending` must have the highest
    /// id.
    pub(super) fn add_group(
        &mut self,
        context: &mut Context<'_, 'r>,
        mut group: Group,
        consumers: &[Consumer],
        pending: &[(StreamId, Pending)],
    ) {
        for consumer in consumers {
            self.set(context, CONSUMERS, &[&group.key, &encode_name(&consumer.name)], consumer.to_bytes());
        }

        // Each pending entry is stored under its id, and has an empty entry in the index by consumer.
        for (id, pending) in pending {
            let id = id.to_bytes();
            let consumer = encode_name(&pending.consumer);
            self.set(context, PENDING_BY_CONSUMER, &[&group.key, &consumer, &id], Vec::new());
            self.set(context, PENDING, &[&group.key, &id], pending.to_bytes());
        }

        group.consumers = consumers.len() as u64;
        group.pending = pending.len() as u64;
        group.highest_ever_pending = pending.last().map_or(StreamId::ZERO, |(id, _)| *id);
        self.set(context, GROUPS, &[&group.key], group.to_bytes());
    }

    /// Returns the stored state of the consumer `name` of a group, or `None` if it does not exist.
    pub(super) fn consumer(
        &self,
        context: &Context<'_, 'r>,
        group: &Group,
        name: &[u8],
    ) -> Result<Option<Consumer>, Stop> {
        let value = self.element(context, CONSUMERS, &[&group.key, &encode_name(name)])?;
        value.map(|value| Consumer::read(&value).ok_or_else(|| self.damaged())).transpose()
    }

    /// The consumers of a group, in the order of their names.
    pub(super) fn consumers(&self, context: &Context<'_, 'r>, group: &Group) -> Result<Vec<Consumer>, Stop> {
        // The byte `u8::MAX` sorts after all consumers of the group: their names are prefixed with a length
        // whose first byte is far lower.
        let end = [&group.key[..], &[u8::MAX]].concat();
        let range = self.all(CONSUMERS).from(&group.key).before(&end);

        let mut consumers = Vec::new();
        self.visit(context, &range, |_, value| {
            consumers.push(Consumer::read(value).ok_or_else(|| self.damaged())?);
            Ok(ControlFlow::Continue(()))
        })?;
        // The keys begin with the length of the name, so their order is not that of the names.
        consumers.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(consumers)
    }

    /// Returns the consumer and the delivery state of the stream entry `id`, or `None` if it is not pending in `group`.
    pub(super) fn pending(
        &self,
        context: &Context<'_, 'r>,
        group: &Group,
        id: StreamId,
    ) -> Result<Option<Pending>, Stop> {
        if group.pending == 0 || id > group.highest_ever_pending {
            return Ok(None);
        }
        let value = self.element(context, PENDING, &[&group.key, &id.to_bytes()])?;
        value.map(|value| Pending::read(&value).ok_or_else(|| self.damaged())).transpose()
    }

    /// Returns up to `limit` pending entries from `first` to `last`, of the whole group or of one consumer.
    pub(super) fn all_pending(
        &self,
        context: &Context<'_, 'r>,
        group: &Group,
        consumer: Option<&[u8]>,
        first: StreamId,
        last: StreamId,
        limit: usize,
    ) -> Result<Vec<(StreamId, Pending)>, Stop> {
        let (space, prefix) = match consumer {
            None => (PENDING, group.key.clone()),
            Some(name) => (PENDING_BY_CONSUMER, [&group.key[..], &encode_name(name)].concat()),
        };
        if group.pending == 0 || first > last {
            return Ok(Vec::new());
        }

        let [from, to] = [first, last].map(|id| [&prefix[..], &id.to_bytes()].concat());
        let range = self.all(space).from(&from).up_to(&to).limit(limit);
        let mut found = Vec::new();
        self.visit(context, &range, |rest, value| {
            let id = rest.get(prefix.len()..).filter(|id| id.len() == ID_BYTES).and_then(StreamId::read);
            let (id, _) = id.ok_or_else(|| self.damaged())?;
            found.push((id, value.to_bytes()));
            Ok(ControlFlow::Continue(()))
        })?;

        // The index by consumer has only ids, so their delivery states are looked up in the group.
        let read = |(id, value): (StreamId, Bytes)| {
            let pending = match consumer {
                None => Pending::read(&value),
                Some(_) => self.pending(context, group, id)?,
            };
            Ok((id, pending.ok_or_else(|| self.damaged())?))
        };
        found.into_iter().map(read).collect()
    }

    /// Visits a group's pending entries from the id `first` on.
    pub(super) fn visit_pending(
        &self,
        context: &Context<'_, 'r>,
        group: &Group,
        first: StreamId,
        mut each: impl FnMut(StreamId, &Pending),
    ) -> Result<(), Stop> {
        if group.pending == 0 {
            return Ok(());
        }

        let key = |id: StreamId| [&group.key[..], &id.to_bytes()].concat();
        self.visit(context, &self.all(PENDING).from(&key(first)).up_to(&key(StreamId::MAX)), |rest, value| {
            let id = rest.get(group.key.len()..).and_then(StreamId::read);
            let ((id, _), pending) = id.zip(Pending::read(value)).ok_or_else(|| self.damaged())?;
            each(id, &pending);
            Ok(ControlFlow::Continue(()))
        })
    }

    /// The highest id among the pending entries.
    pub(super) fn last_pending(
        &self,
        context: &Context<'_, 'r>,
        group: &Group,
    ) -> Result<Option<StreamId>, Stop> {
        // The key of a pending entry is that of its group followed by its id.
        let end = [&group.key[..], &[u8::MAX; ID_BYTES]].concat();
        let range = self.all(PENDING).from(&group.key).up_to(&end).backward().limit(1);

        let mut last = None;
        self.visit(context, &range, |rest, _| {
            last = rest.get(group.key.len()..).and_then(StreamId::read).map(|(id, _)| id);
            Ok(ControlFlow::Break(()))
        })?;
        Ok(last)
    }

    /// Makes an entry pending, or updates a pending entry. `former` is its previous state.
    pub(super) fn set_pending(
        &mut self,
        context: &mut Context<'_, 'r>,
        group: &mut Group,
        id: StreamId,
        former: Option<&Pending>,
        updated: &Pending,
    ) {
        let id_bytes = id.to_bytes();
        // The counts and the index by consumer change only if the entry is newly pending or changes its consumer.
        if former.is_none_or(|former| former.consumer != updated.consumer) {
            match former {
                Some(former) => self.remove_from_consumer(context, group, id, &former.consumer),
                None => group.pending += 1,
            }
            group.change(&updated.consumer).pending += 1;
            let key: [&[u8]; 3] = [&group.key, &encode_name(&updated.consumer), &id_bytes];
            self.set(context, PENDING_BY_CONSUMER, &key, Vec::new());
        }

        group.highest_ever_pending = group.highest_ever_pending.max(id);
        self.set(context, PENDING, &[&group.key, &id_bytes], updated.to_bytes());
    }

    /// Removes `id` from the pending entries of one consumer, but not from those of its group.
    fn remove_from_consumer(
        &mut self,
        context: &mut Context<'_, 'r>,
        group: &mut Group,
        id: StreamId,
        consumer: &[u8],
    ) {
        group.change(consumer).pending -= 1;
        let key: [&[u8]; 3] = [&group.key, &encode_name(consumer), &id.to_bytes()];
        self.remove(context, PENDING_BY_CONSUMER, &key);
    }

    /// Removes an entry from the pending entries of a group and of its consumer. `former` is its state.
    pub(super) fn remove_pending(
        &mut self,
        context: &mut Context<'_, 'r>,
        group: &mut Group,
        id: StreamId,
        former: &Pending,
    ) {
        self.remove_from_consumer(context, group, id, &former.consumer);
        group.pending = group.pending.saturating_sub(1);
        self.remove(context, PENDING, &[&group.key, &id.to_bytes()]);
    }

    /// Removes an entry from a group's pending entries if it is among them. Returns whether it was.
    pub(super) fn acknowledge(
        &mut self,
        context: &mut Context<'_, 'r>,
        group: &mut Group,
        id: StreamId,
    ) -> Result<bool, Stop> {
        let Some(pending) = self.pending(context, group, id)? else { return Ok(false) };
        self.remove_pending(context, group, id, &pending);
        Ok(true)
    }

    /// Deletes a consumer and its pending entries. Returns the number of those entries.
    pub(super) fn delete_consumer(
        &mut self,
        context: &mut Context<'_, 'r>,
        group: &mut Group,
        consumer: &Consumer,
    ) -> Result<u64, Stop> {
        let pending = self.all_pending(
            context,
            group,
            Some(&consumer.name),
            StreamId::ZERO,
            StreamId::MAX,
            usize::MAX,
        )?;
        for (id, pending) in &pending {
            self.remove_pending(context, group, *id, pending);
        }

        // Removing the entries has recorded a change of the consumer, from which `save_group` would create it again.
        group.changes.remove(&consumer.name);
        group.consumers = group.consumers.saturating_sub(1);
        self.remove(context, CONSUMERS, &[&group.key, &encode_name(&consumer.name)]);
        Ok(pending.len() as u64)
    }

    /// Deletes a group with its consumers and pending entries.
    pub(super) fn delete_group(
        &mut self,
        context: &mut Context<'_, 'r>,
        mut group: Group,
    ) -> Result<(), Stop> {
        for consumer in self.consumers(context, &group)? {
            self.delete_consumer(context, &mut group, &consumer)?;
        }

        self.remove(context, GROUPS, &[&group.key]);
        let state = self.state_mut();
        state.groups = state.groups.saturating_sub(1);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_preceded_by_their_length() {
        assert_eq!(encode_name(b"ab"), b"\0\x02ab");
        assert_eq!(encode_name(b""), b"\0\0");
        let (short, long) = ([b'x'; 256], [b'x'; 257]);
        assert_eq!(encode_name(&short), [&b"\x01\0"[..], &short].concat());
        let key = encode_name(&long);
        assert_eq!((key.len(), &key[..258]), (2 + 256 + 16, &[&b"\x01\x10"[..], &short].concat()[..]));
        assert_ne!(key, encode_name(&[b'x'; 258]));
    }

    #[test]
    fn the_encoding_is_stable() {
        let id = StreamId::new(1, 2);
        let mut group = Group::new(b"g", id, Some(4));
        (group.pending, group.consumers, group.highest_ever_pending) = (300, 1, id);
        let id_bytes = [&1u64.to_be_bytes()[..], &2u64.to_be_bytes()].concat();
        let golden = [&b"\x01g"[..], &id_bytes, &id_bytes, b"\x05\xac\x02\x01"].concat();
        assert_eq!(group.to_bytes(), golden);
        let read = Group::read(&golden.clone().into()).unwrap();
        assert_eq!((read.to_bytes(), read.entries_read, read.key), (golden, Some(4), b"\0\x01g".to_vec()));
        let consumer = Consumer { name: b"c".into(), seen_at: 300, active_at: None, pending: 2 };
        assert_eq!(consumer.to_bytes(), b"\x01c\xac\x02\0\x02");
        assert_eq!(Consumer::read(&consumer.to_bytes()).unwrap().to_bytes(), consumer.to_bytes());
        let pending = Pending { consumer: b"c".into(), delivered_at: 300, deliveries: 1 };
        assert_eq!(pending.to_bytes(), b"\x01c\xac\x02\x01");
        assert_eq!(Pending::read(&pending.to_bytes()), Some(pending));
    }
}
