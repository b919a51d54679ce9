//! Keys, commands and their evaluation.

use kvorum_commit::Scope;
use kvorum_sync::OpId;

pub(crate) type Key = u8;
pub(crate) type Shard = u8;
/// A set with one bit for each transaction that has contributed to a value. Zero means that the key is
/// absent.
pub(crate) type Value = u16;

/// The keys, two in each shard. The letter names the shard.
pub(crate) const KEYS: [Key; 6] = [A1, A2, B1, B2, C1, C2];
pub(crate) const A1: Key = 0;
pub(crate) const A2: Key = 1;
pub(crate) const B1: Key = 2;
pub(crate) const B2: Key = 3;
pub(crate) const C1: Key = 4;
pub(crate) const C2: Key = 5;

pub(crate) const A: Shards = Shards(0b001);
pub(crate) const B: Shards = Shards(0b010);
pub(crate) const C: Shards = Shards(0b100);
pub(crate) const AB: Shards = Shards(0b011);
pub(crate) const BC: Shards = Shards(0b110);

/// The value that every key has at the start.
pub(crate) const INITIAL: Value = 1 << 15;
/// The value of a collection that has lost its elements. No serial execution returns it.
const DAMAGED: Value = Value::MAX;

/// A set of shards, with one bit for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Shards(pub(crate) u8);

impl Shards {
    pub(crate) fn only(shard: Shard) -> Shards {
        Shards(1 << shard)
    }

    pub(crate) fn of_key(key: Key) -> Shards {
        Shards::only(key / 2)
    }

    pub(crate) fn first(self) -> Shard {
        self.0.trailing_zeros() as Shard
    }

    pub(crate) fn has(self, shard: Shard) -> bool {
        self.overlaps(Shards::only(shard))
    }

    pub(crate) fn overlaps(self, other: Shards) -> bool {
        self.0 & other.0 != 0
    }

    pub(crate) fn covers(self, other: Shards) -> bool {
        self.0 & other.0 == other.0
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = Shard> {
        (0..3).filter(move |shard| self.has(*shard))
    }

    pub(crate) fn keys(self) -> impl Iterator<Item = Key> {
        KEYS.into_iter().filter(move |key| self.covers(Shards::of_key(*key)))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Op {
    Get(Key),
    /// Writes a string without reading the key, so the item has no dependency.
    Set(Key),
    /// Replaces the key with a new collection. The elements of an earlier one stay behind as orphans.
    Create(Key),
    /// Reads the key and removes its deadline.
    Persist(Key),
    Flush(Shards),
}

/// An operation, with the value that identifies its transaction.
pub(crate) type Command = (Op, Value);

impl Op {
    /// Returns the key, or `None` if the operation concerns all keys.
    pub(crate) fn key(self) -> Option<Key> {
        match self {
            Op::Get(key) | Op::Set(key) | Op::Create(key) | Op::Persist(key) => Some(key),
            Op::Flush(_) => None,
        }
    }

    pub(crate) fn shards(self) -> Shards {
        match self {
            Op::Flush(shards) => shards,
            _ => Shards::of_key(self.key().unwrap()),
        }
    }

    pub(crate) fn is_write(self) -> bool {
        !matches!(self, Op::Get(_))
    }
}

/// Returns the scope of these keys, where `None` stands for all keys.
pub(crate) fn scope_of(keys: impl Iterator<Item = Option<Key>>) -> Scope {
    keys.map(|key| key.map(u64::from)).collect::<Option<Scope>>().unwrap_or(Scope::All)
}

/// Returns the keys that `commands` use in `shards`.
pub(crate) fn used_in(commands: &[Command], shards: Shards) -> Scope {
    scope_of(commands.iter().filter(|(op, _)| op.shards().overlaps(shards)).map(|(op, _)| op.key()))
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Stored {
    #[default]
    Absent,
    String(Value),
    /// A collection with this incarnation.
    Collection(OpId),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Entry {
    stored: Stored,
    is_volatile: bool,
    /// The last transaction that wrote or deleted the key.
    version: Value,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Write {
    Put(Key, Entry),
    Element(Key, OpId, Value),
    /// Deletes the elements of one incarnation.
    Purge(Key, OpId),
    Clear(Shard, Value),
}

impl Write {
    pub(crate) fn key(&self) -> Option<Key> {
        match *self {
            Write::Put(key, _) | Write::Element(key, ..) | Write::Purge(key, _) => Some(key),
            Write::Clear(..) => None,
        }
    }

    pub(crate) fn shards(&self) -> Shards {
        match *self {
            Write::Clear(shard, _) => Shards::only(shard),
            _ => Shards::of_key(self.key().unwrap()),
        }
    }

    pub(crate) fn touches(&self, key: Key) -> bool {
        self.key().map_or(self.shards() == Shards::of_key(key), |written| written == key)
    }
}

/// The result of reading a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Read {
    pub(crate) key: Key,
    pub(crate) value: Value,
    pub(crate) is_expired: bool,
    version: Value,
}

/// The user data of some shards.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Data {
    entries: [Entry; KEYS.len()],
    elements: Vec<(Key, OpId, Value)>,
    /// Whether the time is past the deadline of the volatile keys.
    pub(crate) is_late: bool,
}

impl Data {
    /// Returns the data at the start. Volatile keys are collections, so that the orphan sweep can harm them.
    pub(crate) fn initial(volatile: &[Key]) -> Data {
        let entries = KEYS.map(|key| {
            let is_volatile = volatile.contains(&key);
            let stored = if is_volatile { Stored::Collection(OpId::ZERO) } else { Stored::String(INITIAL) };
            Entry { stored, is_volatile, version: INITIAL }
        });
        let elements = volatile.iter().map(|key| (*key, OpId::ZERO, INITIAL)).collect();
        Data { entries, elements, is_late: false }
    }

    /// Adds some shards of `other`, and takes the later of the two times.
    pub(crate) fn adopt(&mut self, other: &Data, shards: Shards) {
        shards.keys().map(usize::from).for_each(|key| self.entries[key] = other.entries[key]);
        self.elements.extend(other.elements.iter().filter(|(key, ..)| shards.covers(Shards::of_key(*key))));
        self.is_late |= other.is_late;
    }

    pub(crate) fn is_volatile(&self, key: Key) -> bool {
        self.entries[usize::from(key)].is_volatile
    }

    pub(crate) fn read(&self, key: Key) -> Read {
        let Entry { stored, is_volatile, version } = self.entries[usize::from(key)];
        let is_expired = is_volatile && self.is_late;
        let value = match stored {
            _ if is_expired => 0,
            Stored::Absent => 0,
            Stored::String(value) => value,
            Stored::Collection(incarnation) => {
                let own = self.elements.iter().filter(|(owner, id, _)| (*owner, *id) == (key, incarnation));
                own.map(|(.., value)| *value).reduce(|all, value| all | value).unwrap_or(DAMAGED)
            }
        };
        Read { key, value, is_expired, version }
    }

    /// Returns the key and incarnation of each expired collection that still has elements.
    pub(crate) fn orphans(&self) -> impl Iterator<Item = (Key, OpId)> {
        self.elements.iter().map(|(key, id, _)| (*key, *id)).filter(|(key, _)| self.read(*key).is_expired)
    }

    pub(crate) fn apply(&mut self, write: Write) {
        match write {
            Write::Put(key, entry) => self.entries[usize::from(key)] = entry,
            Write::Element(key, incarnation, value) => self.elements.push((key, incarnation, value)),
            Write::Purge(key, incarnation) => {
                self.elements.retain(|(owner, id, _)| (*owner, *id) != (key, incarnation));
            }
            Write::Clear(shard, version) => {
                self.elements.retain(|(key, ..)| !write.touches(*key));
                for key in Shards::only(shard).keys() {
                    self.entries[usize::from(key)] = Entry { version, ..Entry::default() };
                }
            }
        }
    }

    /// Evaluates commands in order, each over the writes of those before it.
    pub(crate) fn evaluate(
        &self,
        commands: &[Command],
        incarnation: impl Fn(Key) -> OpId,
    ) -> (Vec<Read>, Vec<Write>) {
        let (mut reads, mut writes) = (Vec::new(), Vec::<Write>::new());
        for &(op, version) in commands {
            let mut view = self.clone();
            writes.iter().for_each(|write| view.apply(*write));
            let put = |key, stored| Write::Put(key, Entry { stored, is_volatile: false, version });
            match op {
                Op::Get(key) => reads.push(view.read(key)),
                Op::Set(key) => writes.push(put(key, Stored::String(version))),
                Op::Create(key) => {
                    // A collection that the batch created earlier has the same incarnation, so it must
                    // vanish.
                    writes.retain(|write| write.key() != Some(key));
                    writes.push(put(key, Stored::Collection(incarnation(key))));
                    writes.push(Write::Element(key, incarnation(key), version));
                }
                Op::Persist(key) => {
                    let entry = view.entries[usize::from(key)];
                    reads.push(view.read(key));
                    writes.extend((entry.is_volatile && !view.is_late).then(|| put(key, entry.stored)));
                }
                Op::Flush(shards) => writes.extend(shards.iter().map(|shard| Write::Clear(shard, version))),
            }
        }
        (reads, writes)
    }
}
