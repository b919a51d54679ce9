//! The identity of a namespace: its mode, its number of shards, and the handle used to refer to it.

use serde::{Deserialize, Serialize};
use std::cmp::Ordering;
use std::hash::{Hash, Hasher};

/// The replication mode of a namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Mode {
    /// Writes to a shard are totally ordered, and their versions are op ids of the shard's log. Supports all
    /// data types.
    Strong,
    /// Leaderless: the write with the newest hybrid timestamp wins. Supports only strings.
    Available,
}

/// The number of built-in strong namespaces, which always exist: the databases of `SELECT 0` to `SELECT 15`.
pub const STRONG_NAMESPACES: u16 = 16;

/// The maximum number of numbered databases. Those beyond the built-in ones exist once they have been created.
pub const DATABASES_MAX: u16 = 256;

/// The placeholder for the `SELECT` number of a namespace that has only a name.
const NO_NUMBER: u16 = u16::MAX;

/// The id of the built-in available namespace.
const ENTITY: u16 = STRONG_NAMESPACES;

/// Namespaces with ids below this are built in. Recreated databases get higher ids.
pub const BUILT_IN: u16 = ENTITY + 1;

/// The default number of shards in a namespace.
pub const SHARDS_DEFAULT: u16 = 16;

/// The maximum number of shards in a namespace.
pub const SHARDS_MAX: u16 = 1024;

/// A handle to a namespace of this node, obtained from `Node::namespace`. A namespace's number, mode and
/// shard count never change, so the handle carries them and finding a key's shard needs no lookup.
#[derive(Debug, Clone, Copy, Eq)]
pub struct NamespaceId {
    id: u16,
    shards: u16,
    mode: Mode,
    /// The number for `SELECT`, or [`NO_NUMBER`].
    number: u16,
}

// A namespace gets a number when it replaces a database, and its earlier handles must stay equal to the new ones.
impl PartialEq for NamespaceId {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id
    }
}

impl Ord for NamespaceId {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        self.id.cmp(&other.id)
    }
}

impl PartialOrd for NamespaceId {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Hash for NamespaceId {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.id.hash(state);
    }
}

impl NamespaceId {
    /// The namespace that a connection starts in, unless database 0 has been recreated.
    pub const ZERO: NamespaceId = NamespaceId::new(0, Mode::Strong, SHARDS_DEFAULT);

    /// The built-in available (leaderless) namespace, which the HTTP endpoint `/v0/entity` serves.
    pub const ENTITY: NamespaceId = NamespaceId::new(ENTITY, Mode::Available, SHARDS_DEFAULT);

    /// Creates a handle. Intended for the namespace table, which validates the number of shards.
    pub const fn new(id: u16, mode: Mode, shards: u16) -> NamespaceId {
        let number = if id < STRONG_NAMESPACES { id } else { NO_NUMBER };
        NamespaceId { id, shards, mode, number }
    }

    /// Like `new`, but derives the database number from `name`, since the namespace may be a recreated
    /// database.
    pub fn named(id: u16, name: &str, mode: Mode, shards: u16) -> NamespaceId {
        match database_number(name) {
            Some(number) => NamespaceId::database(number, id, shards),
            None => NamespaceId::new(id, mode, shards),
        }
    }

    /// Creates the handle of database `number`, whose current id is `id`.
    pub const fn database(number: u16, id: u16, shards: u16) -> NamespaceId {
        NamespaceId { id, shards, mode: Mode::Strong, number }
    }

    /// Returns the initial namespace of `SELECT number`, or `None` beyond [`STRONG_NAMESPACES`].
    pub fn numbered(number: u16) -> Option<NamespaceId> {
        (number < STRONG_NAMESPACES).then_some(NamespaceId::new(number, Mode::Strong, SHARDS_DEFAULT))
    }

    /// Returns the id. Ids are never reused, even after a namespace is dropped.
    pub fn id(self) -> u16 {
        self.id
    }

    /// Returns the replication mode.
    pub fn mode(self) -> Mode {
        self.mode
    }

    /// Returns the number of shards that the hash slots are divided into.
    pub fn shards(self) -> u16 {
        self.shards
    }

    /// Returns the index of the shard that contains `key`.
    #[inline]
    pub fn index_of(self, key: &[u8]) -> u16 {
        crate::keys::shard_of(self, key).index
    }

    /// Returns the number for `SELECT`, or `None` for a namespace that has only a name.
    pub fn number(self) -> Option<u16> {
        (self.number != NO_NUMBER).then_some(self.number)
    }

    /// Returns whether the namespace is built in or is a numbered database. Such a namespace cannot be
    /// removed.
    pub fn is_built_in(self) -> bool {
        self.id < BUILT_IN || self.number != NO_NUMBER
    }
}

/// Returns the `SELECT` number that `name` denotes, or `None` if it is not the name of a numbered database.
pub fn database_number(name: &str) -> Option<u16> {
    let number = name.parse::<u16>().ok().filter(|number| *number < DATABASES_MAX)?;
    // `05` and `+5` are not database names.
    (number.to_string() == name).then_some(number)
}

/// Returns the built-in namespaces, in order.
pub(crate) fn built_in() -> impl Iterator<Item = NamespaceId> {
    numbered().chain([NamespaceId::ENTITY])
}

/// Returns the namespaces of `SELECT 0` to `SELECT 15`, with the ids that they have unless they were
/// recreated.
pub fn numbered() -> impl Iterator<Item = NamespaceId> {
    (0..STRONG_NAMESPACES).map(|number| NamespaceId::new(number, Mode::Strong, SHARDS_DEFAULT))
}

/// Returns the name of a built-in namespace.
pub(crate) fn built_in_name(id: NamespaceId, entity: &str) -> String {
    id.number().map_or_else(|| entity.to_owned(), |number| number.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_built_in_namespaces_have_fixed_ids_and_names() {
        assert_eq!(built_in().count(), usize::from(BUILT_IN));
        assert!(built_in().enumerate().all(|(at, id)| usize::from(id.id()) == at && id.is_built_in()));
        assert_eq!(built_in_name(NamespaceId::ZERO, "entity"), "0");
        assert_eq!(built_in_name(NamespaceId::ENTITY, "entity"), "entity");
        assert_eq!(NamespaceId::numbered(15).and_then(NamespaceId::number), Some(15));
        assert_eq!(NamespaceId::numbered(16), None);
        assert_eq!(NamespaceId::ENTITY.number(), None);
    }

    #[test]
    fn a_recreated_database_keeps_its_number() {
        let anew = NamespaceId::named(40, "5", Mode::Strong, 1);
        assert_eq!((anew.id(), anew.number(), anew.shards(), anew.is_built_in()), (40, Some(5), 1, true));
        assert_eq!(
            NamespaceId::named(5, "5", Mode::Strong, SHARDS_DEFAULT),
            NamespaceId::numbered(5).unwrap()
        );
        assert_eq!(NamespaceId::named(40, "jobs", Mode::Strong, 1), NamespaceId::new(40, Mode::Strong, 1));
        let others = ["256", "05", "+5", "", "5a", "-1"];
        assert!(others.iter().all(|name| database_number(name).is_none()));
    }
}
