//! The effects of a command: exact puts and deletes.

use crate::element::{ElementChanges, Expanded, Incarnation};
use crate::element_value::ElementValue;
use crate::value_type::ValueType;
use crate::write_limits::PIECE_BYTES;
use bytes::Bytes;
use std::borrow::Borrow;
use std::hash::{Hash, Hasher};

/// The maximum number of effects (puts and deletes) that are searched linearly. Longer lists get an index by
/// key.
const SCANNED_EFFECTS_MAX: usize = 16;

/// The bytes of a key or value: borrowed from the request, or owned if the command has built them.
/// Compared by content.
#[derive(Debug, Clone)]
pub enum Value<'r> {
    /// Bytes borrowed from the client's request.
    Borrowed(&'r [u8]),
    /// Bytes that the command has built, or has read from a stored value.
    Owned(Bytes),
}

impl<'v> From<&'v Value<'_>> for ElementValue<'v> {
    fn from(value: &'v Value<'_>) -> ElementValue<'v> {
        match value {
            Value::Borrowed(bytes) => (*bytes).into(),
            Value::Owned(buffer) => buffer.into(),
        }
    }
}

impl Value<'_> {
    /// The bytes.
    #[inline]
    pub fn as_slice(&self) -> &[u8] {
        match self {
            Value::Borrowed(bytes) => bytes,
            Value::Owned(bytes) => bytes,
        }
    }

    /// Returns the value as owned bytes, copying borrowed ones.
    #[inline]
    pub fn to_bytes(&self) -> Bytes {
        match self {
            Value::Borrowed(bytes) => Bytes::copy_from_slice(bytes),
            Value::Owned(bytes) => bytes.clone(),
        }
    }

    /// Detaches the value from the request; copies borrowed bytes.
    pub fn into_owned(self) -> Value<'static> {
        match self {
            Value::Borrowed(bytes) => Value::Owned(Bytes::copy_from_slice(bytes)),
            Value::Owned(bytes) => Value::Owned(bytes),
        }
    }
}

impl PartialEq for Value<'_> {
    fn eq(&self, other: &Value<'_>) -> bool {
        self.as_slice() == other.as_slice()
    }
}

impl Eq for Value<'_> {}

impl Hash for Value<'_> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_slice().hash(state);
    }
}

impl Borrow<[u8]> for Value<'_> {
    fn borrow(&self) -> &[u8] {
        self.as_slice()
    }
}

/// A change of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect<'r> {
    /// The key is set to this value.
    Put {
        /// The key.
        key: Value<'r>,
        /// The new value.
        value: Value<'r>,
        /// Expiry in absolute Unix milliseconds.
        expires_at: Option<u64>,
        /// The type of the value.
        value_type: ValueType,
    },
    /// The key is deleted.
    Delete {
        /// The key.
        key: Value<'r>,
    },
}

impl<'r> Effect<'r> {
    /// The key that changes.
    #[inline]
    pub fn key(&self) -> &[u8] {
        self.key_as_value().as_slice()
    }

    #[inline]
    fn key_as_value(&self) -> &Value<'r> {
        match self {
            Effect::Put { key, .. } | Effect::Delete { key } => key,
        }
    }

    /// Copies the bytes borrowed from the client's request, so that the effect can outlive it.
    pub fn into_owned(self) -> Effect<'static> {
        match self {
            Effect::Put { key, value, expires_at, value_type } => {
                Effect::Put { key: key.into_owned(), value: value.into_owned(), expires_at, value_type }
            }
            Effect::Delete { key } => Effect::Delete { key: key.into_owned() },
        }
    }
}

/// Changes that are applied atomically: at most one for each key; the last one wins.
#[derive(Debug, Clone, Default)]
pub struct Effects<'r> {
    list: Vec<Effect<'r>>,
    /// Maps each changed key to its index in `list`. Empty while the list is short.
    places: foldhash::HashMap<Value<'r>, usize>,
    /// Whether all keys of the namespace are deleted first.
    clears: bool,
    /// The changes inside collections that are stored with one entry per element. The change to each
    /// collection's own key is in `list`, with the other changed keys.
    elements: ElementChanges<'r>,
    /// Keyspace events that cannot be derived from the command's name.
    events: Vec<(Value<'r>, &'static str)>,
    /// The number of new incarnations (ids of newly expanded collections) that the command has requested.
    requested: u16,
    growth_bytes: u64,
    space_use: SpaceUse,
}

/// How a write uses space, which decides whether it is accepted on a full disk. The order is that of increasing need.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum SpaceUse {
    /// The write makes the stored data smaller, such as `DEL`, `LPOP` or `XTRIM`.
    #[default]
    Removes,
    /// The write frees nothing for now, but is needed to drain a queue or to free space later: `LMOVE`, the rest of a
    /// script that has popped, `EXPIRE`, or any removal of which a history keeps the former state.
    Moves,
    /// Any other write.
    Adds,
}

impl<'r> Effects<'r> {
    /// No effects.
    #[inline]
    pub fn new() -> Effects<'r> {
        Effects::default()
    }

    /// Adds a change, which replaces an earlier one of the same key.
    pub fn push(&mut self, effect: Effect<'r>) {
        if let Some(place) = self.place(effect.key()) {
            if let Some(former) = self.list.get_mut(place) {
                *former = effect;
            }
            return;
        }

        // A short list is searched linearly. The index `places` is built when the list outgrows that, and maintained
        // from then on.
        if self.list.len() == SCANNED_EFFECTS_MAX {
            self.places = self
                .list
                .iter()
                .enumerate()
                .map(|(place, listed)| (listed.key_as_value().clone(), place))
                .collect();
        }
        if self.list.len() >= SCANNED_EFFECTS_MAX {
            self.places.insert(effect.key_as_value().clone(), self.list.len());
        }

        self.list.push(effect);
    }

    /// Deletes all keys of the namespace. Earlier changes are dropped, later ones are applied on
    /// top.
    pub fn clear_all(&mut self) {
        // The indexes of later collections continue after those of the dropped ones.
        let requested = self.requested;
        self.clear();
        self.requested = requested;
        self.clears = true;
    }

    /// Whether all keys of the namespace are deleted before these changes.
    pub fn clears_all(&self) -> bool {
        self.clears
    }

    /// Whether `key` is changed.
    #[inline]
    pub fn contains(&self, key: &[u8]) -> bool {
        self.place(key).is_some()
    }

    /// The change of `key`, if there is one.
    #[inline]
    pub fn get(&self, key: &[u8]) -> Option<&Effect<'r>> {
        self.list.get(self.place(key)?)
    }

    #[inline]
    fn place(&self, key: &[u8]) -> Option<usize> {
        if self.list.len() > SCANNED_EFFECTS_MAX {
            return self.places.get(key).copied();
        }
        self.list.iter().position(|effect| effect.key() == key)
    }

    /// The changes, each key once, in the order in which the keys were first changed.
    pub fn as_slice(&self) -> &[Effect<'r>] {
        &self.list
    }

    /// Number of changed keys.
    pub fn len(&self) -> usize {
        self.list.len()
    }

    /// Whether nothing changes.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.list.is_empty() && !self.clears
    }

    /// Removes all changes; keeps the memory for the next command.
    #[inline]
    pub fn clear(&mut self) {
        // Most commands follow one that has left nothing to free.
        if !self.list.is_empty() {
            self.list.clear();
            self.places.clear();
        }
        if !self.events.is_empty() {
            self.events.clear();
        }

        self.clears = false;
        self.elements.clear();
        self.requested = 0;
        self.growth_bytes = 0;
        self.space_use = SpaceUse::Removes;
    }

    /// Returns how much of the effects' size counts towards the `max-size` of their namespace.
    #[inline]
    pub fn growth_bytes(&self) -> u64 {
        self.growth_bytes
    }

    /// Sets [`growth_bytes`](Effects::growth_bytes).
    pub fn set_growth_bytes(&mut self, bytes: u64) {
        self.growth_bytes = bytes;
    }

    /// Returns the highest use of space among the commands that have made these changes.
    #[inline]
    pub fn space_use(&self) -> SpaceUse {
        self.space_use
    }

    /// Raises [`space_use`](Effects::space_use).
    #[inline]
    pub fn note_space_use(&mut self, space_use: SpaceUse) {
        self.space_use = self.space_use.max(space_use);
    }

    /// Records a keyspace event for `key`.
    pub(crate) fn record_event(&mut self, key: &'r [u8], event: &'static str) {
        self.events.push((Value::Borrowed(key), event));
    }

    /// Returns the events that the command has recorded for `key`.
    pub(crate) fn recorded_events(&self, key: &[u8]) -> impl Iterator<Item = &'static str> {
        self.events.iter().filter(move |(event_key, _)| event_key.as_slice() == key).map(|(_, event)| *event)
    }

    /// Returns the changes inside collections that are stored with one entry per element: to their elements,
    /// to the records that name their owning keys, and to their range deletions.
    pub fn elements(&self) -> &ElementChanges<'r> {
        &self.elements
    }

    /// Removes the changes to the elements of a staged collection, and returns them in pieces for
    /// [`Staging::write`](crate::Staging::write). Removes none if a range of that collection was deleted, because the
    /// purge marker would cover the pieces that are stored before it.
    pub fn take_pieces(&mut self, shard: u16, incarnation: Incarnation) -> Vec<ElementChanges<'r>> {
        if self.elements.has_purge_marker(shard, incarnation) {
            return Vec::new();
        }
        self.elements.take_elements(shard, incarnation).into_pieces(PIECE_BYTES)
    }

    pub(crate) fn elements_mut(&mut self) -> &mut ElementChanges<'r> {
        &mut self.elements
    }

    /// Returns the number of new collection ids (incarnations) that were requested for collections stored
    /// with one entry per element.
    pub fn requested_incarnations(&self) -> u16 {
        self.requested
    }

    /// Requests a new collection id (incarnation) and returns its index, given that earlier commands have
    /// requested `before` ids. Returns `None` if there are too many.
    pub(crate) fn request_incarnation(&mut self, before: u16) -> Option<u16> {
        let index = before.checked_add(self.requested)?;
        self.requested = self.requested.checked_add(1)?;
        Some(index)
    }

    /// Appends the effects of a later command, without its recorded keyspace events. If it deletes all keys, the
    /// earlier changes are dropped. The indexes of its new collection ids (incarnations) must continue after those
    /// requested here: see [`ViewSettings::requested_incarnations`](crate::ViewSettings::requested_incarnations).
    pub fn extend(&mut self, later: Effects<'r>) {
        if later.clears {
            self.clear_all();
        }

        self.elements.extend(&later.elements);
        self.requested = self.requested.saturating_add(later.requested);
        self.growth_bytes += later.growth_bytes;
        self.note_space_use(later.space_use);

        for effect in later.list {
            self.push(effect);
        }
    }

    /// Appends the effects of a later command like [`extend`](Effects::extend), but copies the bytes that they borrow.
    /// If `later` deletes all keys, the earlier changes are dropped.
    pub fn extend_owned(&mut self, later: Effects<'_>) {
        if later.clears {
            self.clear_all();
        }

        if !later.elements.is_empty() {
            self.elements.extend(&later.elements.into_owned());
        }
        self.requested = self.requested.saturating_add(later.requested);
        self.growth_bytes += later.growth_bytes;
        self.note_space_use(later.space_use);

        for effect in later.list {
            self.push(effect.into_owned());
        }
    }

    /// Copies the bytes borrowed from the client's request, so that the effects can outlive it.
    pub fn into_owned(self) -> Effects<'static> {
        let mut owned = Effects { clears: self.clears, requested: self.requested, ..Effects::default() };

        owned.growth_bytes = self.growth_bytes;
        owned.space_use = self.space_use;
        owned.elements = self.elements.into_owned();
        owned.events = self.events.into_iter().map(|(key, event)| (key.into_owned(), event)).collect();

        for effect in self.list {
            owned.push(effect.into_owned());
        }
        owned
    }

    /// Replaces the expiry time `old` with `new` in all puts.
    pub fn replace_expiry(&mut self, old: u64, new: u64) {
        for effect in &mut self.list {
            if let Effect::Put { expires_at: Some(expiry), .. } = effect
                && *expiry == old
            {
                *expiry = new;
            }
        }
    }

    /// Replaces the placeholder ids (incarnations) of newly expanded collections with final ones: each gets
    /// the op id (the id of the log entry) that `op_id` returns for its user key, and its index is offset by `before`.
    pub fn settle_incarnations(&mut self, before: u16, op_id: impl Fn(&[u8]) -> u64) {
        if self.requested == 0 {
            return;
        }

        let settle = |owner: &[u8], incarnation: Incarnation| {
            Incarnation::new(op_id(owner), before.wrapping_add(incarnation.index()))
        };

        // The ids occur in the metadata under each collection's key, and in the storage keys of its elements. A string
        // is skipped because its bytes could look like such metadata.
        for effect in &mut self.list {
            if let Effect::Put { key, value, value_type, .. } = effect
                && *value_type != ValueType::String
                && let Some(settled) =
                    Expanded::settled(value.as_slice(), |incarnation| settle(key.as_slice(), incarnation))
            {
                *value = Value::Owned(settled);
            }
        }

        self.elements.settle(settle);
        self.requested = 0;
    }
}
