//! Sets of flags and access categories, and the groups, under the names that `COMMAND` and `COMMAND DOCS` show.

/// A set of command flags: those of Redis, which `COMMAND` shows, and internal ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Flags(u32);

#[expect(missing_docs, reason = "each is the Redis flag of this name")]
impl Flags {
    pub const NONE: Flags = Flags(0);
    pub const WRITE: Flags = Flags(1);
    pub const READONLY: Flags = Flags(1 << 1);
    pub const DENYOOM: Flags = Flags(1 << 2);
    pub const ADMIN: Flags = Flags(1 << 3);
    pub const NOSCRIPT: Flags = Flags(1 << 4);
    pub const LOADING: Flags = Flags(1 << 5);
    pub const STALE: Flags = Flags(1 << 6);
    pub const SKIP_SLOWLOG: Flags = Flags(1 << 7);
    pub const FAST: Flags = Flags(1 << 8);
    pub const NO_AUTH: Flags = Flags(1 << 9);
    pub const NO_MULTI: Flags = Flags(1 << 10);
    pub const ALLOW_BUSY: Flags = Flags(1 << 11);
    pub const NO_ASYNC_LOADING: Flags = Flags(1 << 12);
    pub const MOVABLE_KEYS: Flags = Flags(1 << 13);
    pub const NO_MANDATORY_KEYS: Flags = Flags(1 << 14);
    pub const BLOCKING: Flags = Flags(1 << 15);
    pub const SKIP_MONITOR: Flags = Flags(1 << 16);
    pub const PUBSUB: Flags = Flags(1 << 17);
}

/// Internal flags. They have no entry in `FLAG_NAMES`, so `COMMAND` does not show them.
impl Flags {
    /// A write that publishes `keymiss` for a missing key, as reads do.
    pub(crate) const REPORTS_MISSES: Flags = Flags(1 << 18);
    /// A stream command that can end the wait of `XREAD` or `XREADGROUP`.
    pub(crate) const WAKES_READERS: Flags = Flags(1 << 19);
    /// The command does not wait for an in-flight write of its key. Instead, its reply includes a
    /// [`Label`](crate::Label) that says whether there is one.
    pub const LABELLED: Flags = Flags(1 << 21);
    /// The command deletes all keys of a namespace.
    pub const FLUSHES: Flags = Flags(1 << 22);
    /// The command inspects how a key is stored, which does not count as an access for hot keys.
    pub const NO_TOUCH: Flags = Flags(1 << 23);
    /// The reply is the number of the command's keys that exist.
    pub const COUNTS_KEYS: Flags = Flags(1 << 24);
    /// The command does not count as a use of its keys for eviction.
    pub const KEEPS_IDLE: Flags = Flags(1 << 25);
    /// The command repeats a change of the source, so a standby executes it.
    pub const REPLICATES: Flags = Flags(1 << 26);
    /// The command only moves an element to another key. A full namespace accepts it despite `DENYOOM`, because
    /// that is how workers take jobs from a queue.
    pub(crate) const MOVES: Flags = Flags(1 << 27);
    /// The write returns stored data, but its keys do not have the flag `access`, because Redis does not report it.
    pub const RETURNS_DATA: Flags = Flags(1 << 28);
}

const FLAG_NAMES: [(Flags, &str); 18] = [
    (Flags::WRITE, "write"),
    (Flags::READONLY, "readonly"),
    (Flags::DENYOOM, "denyoom"),
    (Flags::ADMIN, "admin"),
    (Flags::NOSCRIPT, "noscript"),
    (Flags::LOADING, "loading"),
    (Flags::STALE, "stale"),
    (Flags::SKIP_SLOWLOG, "skip_slowlog"),
    (Flags::FAST, "fast"),
    (Flags::NO_AUTH, "no_auth"),
    (Flags::NO_MULTI, "no_multi"),
    (Flags::ALLOW_BUSY, "allow_busy"),
    (Flags::NO_ASYNC_LOADING, "no_async_loading"),
    (Flags::MOVABLE_KEYS, "movablekeys"),
    (Flags::NO_MANDATORY_KEYS, "no_mandatory_keys"),
    (Flags::BLOCKING, "blocking"),
    (Flags::SKIP_MONITOR, "skip_monitor"),
    (Flags::PUBSUB, "pubsub"),
];

impl Flags {
    /// Returns the union of both sets.
    pub const fn with(self, other: Flags) -> Flags {
        Flags(self.0 | other.0)
    }

    /// Whether all of `other` are set.
    pub const fn has(self, other: Flags) -> bool {
        self.0 & other.0 == other.0
    }

    /// Returns the names of the flags that are set.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        FLAG_NAMES.iter().filter(move |(flag, _)| self.has(*flag)).map(|(_, name)| *name)
    }
}

/// A set of ACL categories (`@read`, `@string`, …).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Categories(u32);

#[expect(missing_docs, reason = "each is the Redis category of this name")]
impl Categories {
    pub const NONE: Categories = Categories(0);
    pub const KEYSPACE: Categories = Categories(1);
    pub const READ: Categories = Categories(1 << 1);
    pub const WRITE: Categories = Categories(1 << 2);
    pub const STRING: Categories = Categories(1 << 3);
    pub const ADMIN: Categories = Categories(1 << 4);
    pub const FAST: Categories = Categories(1 << 5);
    pub const SLOW: Categories = Categories(1 << 6);
    pub const DANGEROUS: Categories = Categories(1 << 7);
    pub const CONNECTION: Categories = Categories(1 << 8);
    pub const TRANSACTION: Categories = Categories(1 << 9);
    pub const HASH: Categories = Categories(1 << 10);
    pub const LIST: Categories = Categories(1 << 11);
    pub const SET: Categories = Categories(1 << 12);
    pub const SORTED_SET: Categories = Categories(1 << 13);
    pub const BLOCKING: Categories = Categories(1 << 14);
    pub const GEO: Categories = Categories(1 << 15);
    pub const BITMAP: Categories = Categories(1 << 16);
    pub const HYPERLOGLOG: Categories = Categories(1 << 17);
    pub const SCRIPTING: Categories = Categories(1 << 18);
    pub const PUBSUB: Categories = Categories(1 << 19);
    pub const STREAM: Categories = Categories(1 << 20);
    pub const JSON: Categories = Categories(1 << 21);
    pub const BLOOM: Categories = Categories(1 << 22);
    pub const SEARCH: Categories = Categories(1 << 23);
}

const CATEGORY_NAMES: [(Categories, &str); 24] = [
    (Categories::KEYSPACE, "keyspace"),
    (Categories::READ, "read"),
    (Categories::WRITE, "write"),
    (Categories::STRING, "string"),
    (Categories::ADMIN, "admin"),
    (Categories::FAST, "fast"),
    (Categories::SLOW, "slow"),
    (Categories::DANGEROUS, "dangerous"),
    (Categories::CONNECTION, "connection"),
    (Categories::TRANSACTION, "transaction"),
    (Categories::HASH, "hash"),
    (Categories::LIST, "list"),
    (Categories::SET, "set"),
    (Categories::SORTED_SET, "sortedset"),
    (Categories::BLOCKING, "blocking"),
    (Categories::GEO, "geo"),
    (Categories::BITMAP, "bitmap"),
    (Categories::HYPERLOGLOG, "hyperloglog"),
    (Categories::SCRIPTING, "scripting"),
    (Categories::PUBSUB, "pubsub"),
    (Categories::STREAM, "stream"),
    (Categories::JSON, "json"),
    (Categories::BLOOM, "bloom"),
    (Categories::SEARCH, "search"),
];

impl Categories {
    /// Returns the union of both sets.
    pub const fn with(self, other: Categories) -> Categories {
        Categories(self.0 | other.0)
    }

    /// Whether all of `other` are set.
    pub const fn has(self, other: Categories) -> bool {
        self.0 & other.0 == other.0
    }

    /// Returns the names of the categories that are set, without the `@`.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        CATEGORY_NAMES.iter().filter(move |(category, _)| self.has(*category)).map(|(_, name)| *name)
    }

    /// The names of all categories, without the `@`.
    pub fn all() -> impl Iterator<Item = &'static str> {
        CATEGORY_NAMES.iter().map(|(_, name)| *name)
    }

    /// Looks up a category by its name without the `@`, ignoring case.
    pub fn named(name: &[u8]) -> Option<Categories> {
        let fits = |known: &&(Categories, &str)| known.1.as_bytes().eq_ignore_ascii_case(name);
        CATEGORY_NAMES.iter().find(fits).map(|(category, _)| *category)
    }
}

/// The group of a command, as `COMMAND DOCS` shows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[expect(missing_docs, reason = "each is the Redis group of this name")]
pub enum Group {
    String,
    Hash,
    List,
    Set,
    SortedSet,
    Stream,
    Geo,
    Generic,
    Connection,
    Server,
    Transactions,
    Cluster,
    Bitmap,
    HyperLogLog,
    Scripting,
    PubSub,
    Json,
    Bloom,
    Search,
}

impl Group {
    /// The name in `COMMAND DOCS`.
    pub fn name(self) -> &'static str {
        match self {
            Group::String => "string",
            Group::Hash => "hash",
            Group::List => "list",
            Group::Set => "set",
            Group::SortedSet => "sorted-set",
            Group::Stream => "stream",
            Group::Geo => "geo",
            Group::Generic => "generic",
            Group::Connection => "connection",
            Group::Server => "server",
            Group::Transactions => "transactions",
            Group::Cluster => "cluster",
            Group::Bitmap => "bitmap",
            Group::HyperLogLog => "hyperloglog",
            Group::Scripting => "scripting",
            Group::PubSub => "pubsub",
            Group::Json => "json",
            Group::Bloom => "bf",
            Group::Search => "search",
        }
    }
}
