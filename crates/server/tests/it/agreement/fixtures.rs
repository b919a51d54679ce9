//! The data that a key holds before a command runs.

use super::grammar::{FUTURE_MS, Words, words};
use fastrand::Rng;
use kvorum_model::{Group, PackedLimits};

/// With these limits a large fixture has an entry for each element, and reading all of them is a long command.
pub(super) const PACKED: PackedLimits = PackedLimits { bytes_max: 1024, elements_max: 4 };
pub(super) const SHORT_ELEMENTS_MAX: usize = 8;
const SIZES: [usize; 2] = [3, 12];

const TYPES: [Group; 8] = [
    Group::String,
    Group::Hash,
    Group::List,
    Group::Set,
    Group::SortedSet,
    Group::Stream,
    Group::Json,
    Group::Bloom,
];

#[derive(Debug)]
pub(super) struct Fixture {
    pub(super) key: String,
    /// The key's data type, named by its command group, or `None` if the key is absent.
    pub(super) group: Option<Group>,
    elements: usize,
    expires: bool,
}

impl Fixture {
    /// Returns a random fixture. Most have the data type of `group`, and the rest are absent or of a random type.
    pub(super) fn draw(key: String, group: Group, rng: &mut Rng) -> Fixture {
        let group = match (rng.u8(..10), group) {
            (0..2, _) => None,
            (2, _) | (_, Group::Generic | Group::Server | Group::Scripting) => rng.choice(TYPES),
            (_, Group::Bitmap) => Some(Group::String),
            (_, group) => Some(group),
        };
        Fixture { key, group, elements: rng.choice(SIZES).unwrap(), expires: rng.u8(..4) == 0 }
    }

    /// Returns the commands that write the data.
    pub(super) fn commands(&self) -> Vec<Words> {
        let key = &self.key;
        let each = |element: &str| {
            String::from_iter((1..=self.elements).map(|number| element.replace('#', &number.to_string())))
        };
        let mut lines = match self.group {
            None => return Vec::new(),
            Some(Group::String) if self.expires => {
                return vec![words(&format!("SET {key} 2 PXAT {FUTURE_MS}"))];
            }
            Some(Group::Hash) if self.expires => {
                format!("HSET {key}{}\nHPEXPIREAT {key} {FUTURE_MS} FIELDS 2 1 2", each(" # #"))
            }
            Some(Group::Hash) => format!("HSET {key}{}", each(" # #")),
            Some(Group::List) => format!("RPUSH {key}{}", each(" #")),
            Some(Group::Set) => format!("SADD {key}{}", each(" #")),
            Some(Group::SortedSet) => format!("ZADD {key}{}", each(" # #")),
            Some(Group::Geo) => format!("GEOADD {key}{}", each(" # # #")),
            Some(Group::HyperLogLog) => format!("PFADD {key}{}", each(" #")),
            Some(Group::Json) => format!("JSON.SET {key} $ {}", document(&each(",#"))),
            Some(Group::Bloom) => format!("BF.INSERT {key} CAPACITY 5 ERROR 1e-40 ITEMS{}", each(" #")),
            Some(Group::Stream) => format!(
                "{}XGROUP CREATE {key} readers 0\nXREADGROUP GROUP readers 1 COUNT 2 STREAMS {key} >",
                each(&format!("XADD {key} #-1 field #\n"))
            ),
            Some(_) => format!("SET {key} {}", self.elements),
        };
        lines.extend(self.expires.then(|| format!("\nPEXPIREAT {key} {FUTURE_MS}")));
        lines.lines().map(words).collect()
    }
}

/// Returns a document with a member of each type. Its array has `more_elements`, each of which follows a comma.
pub(super) fn document(more_elements: &str) -> String {
    format!(r#"{{"n":1,"s":"text","b":true,"a":[0{more_elements}],"o":{{"n":2.5,"a":[]}}}}"#)
}

/// Returns the commands that read all that is stored under a key of this type.
pub(super) fn reads_of(key: &str, type_name: &str) -> Vec<Words> {
    let reads: &[&str] = match type_name {
        "none" => return Vec::new(),
        "string" => &["GET #"],
        "hash" => &["HGETALL #", "HPEXPIRETIME # FIELDS 4 1 2 3 77"],
        "list" => &["LRANGE # 0 -1"],
        "set" => &["SORT_RO #"],
        "zset" => &["ZRANGE # 0 -1 WITHSCORES"],
        "stream" => &["XINFO STREAM # FULL COUNT 0"],
        "ReJSON-RL" => &["JSON.GET #"],
        "MBbloom--" => &["BF.DEBUG #", "BF.MEXISTS # 1 2 3 12 77"],
        _ => panic!("{key} has the type {type_name}"),
    };
    reads.iter().chain(&["PEXPIRETIME #"]).map(|read| words(&read.replace('#', key))).collect()
}
