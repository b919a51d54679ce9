//! The types of values, and the tag bytes under which they are stored.

/// The type of a key's value.
///
/// Match it without a wildcard wherever each type needs its own handling, so that a new type is not treated as another.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum ValueType {
    /// A string, the only type of an available namespace.
    #[default]
    String,
    /// A hash.
    Hash,
    /// A list.
    List,
    /// A set.
    Set,
    /// A sorted set.
    SortedSet,
    /// A stream.
    Stream,
    /// A JSON document.
    Json,
    /// A Bloom filter.
    Bloom,
    /// A long string that is stored in pages. Clients see it as a string.
    PagedString,
    /// A value with a tag that this release does not know. It can be renamed and deleted, but not read.
    Unknown(u8),
}

impl ValueType {
    /// Returns the type of a stored entry with this tag.
    #[inline]
    pub const fn from_tag(tag: u8) -> ValueType {
        match tag {
            0 => ValueType::String,
            1 => ValueType::Hash,
            2 => ValueType::List,
            3 => ValueType::Set,
            4 => ValueType::SortedSet,
            5 => ValueType::Stream,
            6 => ValueType::Json,
            7 => ValueType::PagedString,
            8 => ValueType::Bloom,
            _ => ValueType::Unknown(tag),
        }
    }

    /// Returns the tag under which values of this type are stored, and sent between nodes.
    #[inline]
    pub const fn tag(self) -> u8 {
        match self {
            ValueType::String => 0,
            ValueType::Hash => 1,
            ValueType::List => 2,
            ValueType::Set => 3,
            ValueType::SortedSet => 4,
            ValueType::Stream => 5,
            ValueType::Json => 6,
            ValueType::PagedString => 7,
            ValueType::Bloom => 8,
            ValueType::Unknown(tag) => tag,
        }
    }

    /// Returns the name that `TYPE` reports and `SCAN … TYPE` expects.
    pub fn name(self) -> &'static str {
        match self {
            ValueType::String | ValueType::PagedString => "string",
            ValueType::Hash => "hash",
            ValueType::List => "list",
            ValueType::Set => "set",
            ValueType::SortedSet => "zset",
            ValueType::Stream => "stream",
            ValueType::Json => "ReJSON-RL",
            ValueType::Bloom => "MBbloom--",
            ValueType::Unknown(_) => "unknown",
        }
    }

    /// Returns the type with this [name](ValueType::name).
    pub fn from_name(name: &[u8]) -> Option<ValueType> {
        let mut known =
            (0..=u8::MAX).map(ValueType::from_tag).filter(|each| !matches!(each, ValueType::Unknown(_)));
        known.find(|each| each.name().as_bytes() == name)
    }

    /// Returns whether a value of this type may be stored as one entry per element or page.
    pub fn may_be_expanded(self) -> bool {
        match self {
            ValueType::Hash
            | ValueType::List
            | ValueType::Set
            | ValueType::SortedSet
            | ValueType::Stream
            | ValueType::PagedString
            | ValueType::Bloom => true,
            ValueType::String | ValueType::Json | ValueType::Unknown(_) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_tag_is_kept() {
        for tag in 0..=u8::MAX {
            assert_eq!(ValueType::from_tag(tag).tag(), tag);
        }
    }

    #[test]
    fn the_stored_tags_are_stable() {
        let names = (0..=8).map(|tag| ValueType::from_tag(tag).name());
        let expected =
            ["string", "hash", "list", "set", "zset", "stream", "ReJSON-RL", "string", "MBbloom--"];
        assert_eq!(Vec::from_iter(names), expected);
        assert_eq!(ValueType::from_name(b"string"), Some(ValueType::String));
        assert_eq!(ValueType::from_name(b"unknown"), None);
    }
}
