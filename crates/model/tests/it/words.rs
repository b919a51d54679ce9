//! Generators of random commands. Each data type has its own [`Family`].

use proptest::prelude::*;
use proptest::sample::select;

/// Commands that share a set of keys, and the words to use as their arguments.
struct Family {
    /// The command names. A name listed twice is chosen twice as often.
    names: &'static [&'static str],
    keys: &'static [&'static str],
    words: &'static [&'static str],
}

/// String commands. Times near the present would require synchronized clocks, so they use times in the far
/// future or the past.
const STRINGS: Family = Family {
    names: &[
        "GET", "SET", "SET", "SET", "SETNX", "SETEX", "PSETEX", "GETSET", "GETDEL", "GETEX", "GETEX", "MGET",
        "MSET", "MSETNX", "APPEND", "STRLEN", "GETRANGE", "SUBSTR", "SETRANGE", "INCR", "DECR", "INCRBY",
        "DECRBY", "ECHO", "PING", "NOSUCH",
    ],
    keys: &["a", "b", "c", ""],
    words: &[
        "NX",
        "XX",
        "GET",
        "KEEPTTL",
        "EX",
        "PX",
        "EXAT",
        "PXAT",
        "PERSIST",
        "GT",
        "LT",
        "ex",
        "nonsense",
        "",
        "0",
        "1",
        "-1",
        "5",
        "10",
        "-7",
        "100",
        "007",
        "+3",
        " 4",
        "1.5",
        "ten",
        "9223372036854775807",
        "-9223372036854775808",
        "9223372036854775808",
        "9223372036854776",
        "99999999999",
        "99999999999999",
        "536870912",
        "hello",
        "hello world",
        "a",
        "b",
        "c",
        "IN",
        "-3",
        "3",
    ],
};

const HASHES: Family = Family {
    names: &[
        "HSET",
        "HSET",
        "HSET",
        "HMSET",
        "HSETNX",
        "HGET",
        "HMGET",
        "HGETALL",
        "HKEYS",
        "HVALS",
        "HLEN",
        "HSTRLEN",
        "HEXISTS",
        "HDEL",
        "HDEL",
        "HINCRBY",
        "HINCRBY",
        "HINCRBYFLOAT",
        "HINCRBYFLOAT",
        "HRANDFIELD",
        "HSCAN",
    ],
    keys: &["h", "i"],
    words: &[
        "f",
        "g",
        "",
        "1",
        "2",
        "5",
        "-7",
        "0",
        "1.5",
        "0.1",
        "-0.3",
        "1e3",
        "+3",
        " 4",
        "ten",
        "inf",
        "0x10",
        "3.0000000000000000001",
        "9223372036854775807",
        "MATCH",
        "*",
        "[f-g]",
        "COUNT",
        "WITHVALUES",
    ],
};

const SETS: Family = Family {
    names: &[
        "SADD",
        "SADD",
        "SADD",
        "SADD",
        "SREM",
        "SREM",
        "SCARD",
        "SISMEMBER",
        "SMISMEMBER",
        "SMEMBERS",
        "SPOP",
        "SRANDMEMBER",
        "SSCAN",
    ],
    keys: &["s", "t", "u"],
    words: &["a", "b", "c", "d", "", "1", "2", "3", "-7", "0", "ten", "MATCH", "*", "[a-c]", "COUNT"],
};

/// Commands for keys of any type.
const ANY_TYPE: Family = Family {
    names: &[
        "DEL",
        "UNLINK",
        "EXISTS",
        "TOUCH",
        "EXPIRE",
        "PEXPIRE",
        "EXPIREAT",
        "PEXPIREAT",
        "EXPIRETIME",
        "PEXPIRETIME",
        "PERSIST",
        "TYPE",
        "TTL",
        "PTTL",
        "RENAME",
        "RENAMENX",
        "COPY",
        "COPY",
    ],
    keys: &["a", "h", "s", "t"],
    words: &["a", "h", "i", "s", "t", "REPLACE", "0", "100", "99999999999", "-1", "NX", "GT"],
};

/// The groups of commands to generate, one per data type and one for keys of any type, with their relative
/// frequencies.
const FAMILIES: [(u32, &Family); 4] = [(4, &STRINGS), (3, &HASHES), (3, &SETS), (1, &ANY_TYPE)];

type Words = Vec<Vec<u8>>;

fn bytes(words: &[&str]) -> Words {
    words.iter().map(|word| word.as_bytes().to_vec()).collect()
}

impl Family {
    fn word(&'static self) -> impl Strategy<Value = Vec<u8>> {
        prop_oneof![
            6 => select(self.words).prop_map(|word| word.as_bytes().to_vec()),
            1 => (-40..200i64).prop_map(|number| number.to_string().into_bytes()),
        ]
    }

    /// Generates a key, usually one of the data type that this group of commands expects. The others exercise
    /// wrong-type errors.
    fn key(&'static self) -> impl Strategy<Value = Vec<u8>> {
        let others = select([STRINGS.keys, HASHES.keys, SETS.keys].concat());
        prop_oneof![9 => select(self.keys), 1 => others].prop_map(|key| key.as_bytes().to_vec())
    }

    /// Generates a command with arbitrary arguments, usually starting with a key.
    fn command(&'static self) -> BoxedStrategy<Words> {
        let rest = prop_oneof![
            1 => prop::collection::vec(self.word(), 0..5),
            5 => (self.key(), prop::collection::vec(self.word(), 0..5)).prop_map(|(key, words)| [vec![key], words].concat()),
        ];
        (select(self.names), rest).prop_map(|(name, rest)| [bytes(&[name]), rest].concat()).boxed()
    }
}

/// Generates `SET`, `GETEX` and `EXPIRE` variants with valid options and mostly valid times.
fn with_options() -> impl Strategy<Value = Words> {
    let time = || select(&["100", "200", "300", "4000000000", "4000000000000", "-1"][..]);
    let key = select(&["a", "b"][..]);
    let plain = select(&["NX", "XX", "GET", "KEEPTTL", "PERSIST"][..]);
    let timed = (select(&["EX", "EXAT", "PXAT"][..]), time());
    let option =
        prop_oneof![plain.prop_map(|word| vec![word]), timed.prop_map(|(word, time)| vec![word, time])];
    let options = prop::collection::vec(option, 0..3).prop_map(|options| options.concat());
    let conditions = prop::collection::vec(select(&["NX", "XX", "GT", "LT"][..]), 0..3);
    let expire = (select(&["EXPIRE", "EXPIREAT", "PEXPIREAT"][..]), time(), conditions);
    let tail = prop_oneof![
        2 => expire.prop_map(|(name, time, conditions)| (name, [vec![time], conditions].concat())),
        2 => options.clone().prop_map(|options| ("SET", [vec!["5"], options].concat())),
        1 => options.prop_map(|options| ("GETEX", options)),
    ];
    (key, tail).prop_map(|(key, (name, rest))| bytes(&[vec![name, key], rest].concat()))
}

const LIMITS: &[&[&str]] = &[&[], &["LIMIT", "1"], &["LIMIT", "0"], &["LIMIT", "-1"], &["LIMIT"]];

/// Generates commands on several sets, and scans with valid options.
fn of_sets() -> impl Strategy<Value = Words> {
    let keys = || prop::collection::vec(select(&["s", "t", "u", "none", "h"][..]), 1..4);
    let combined = (select(&["SINTER", "SUNION", "SDIFF"][..]), keys());
    let stored = (select(&["SINTERSTORE", "SUNIONSTORE", "SDIFFSTORE"][..]), keys(), keys());
    let limit = select(LIMITS);
    let counted = (keys(), -1..1i64, limit).prop_map(|(keys, off, limit)| {
        let count = (i64::try_from(keys.len()).unwrap() + off).to_string();
        bytes(&[&["SINTERCARD", &count][..], &keys, limit].concat())
    });
    let moved = (keys(), keys(), select(SETS.words));
    let scanned = (select(&["HSCAN", "SSCAN"][..]), keys(), select(&["*", "[a-f]", "?"][..]));
    prop_oneof![
        2 => combined.prop_map(|(name, keys)| bytes(&[vec![name], keys].concat())),
        2 => stored.prop_map(|(name, to, keys)| bytes(&[vec![name, to[0]], keys].concat())),
        1 => counted,
        1 => moved.prop_map(|(from, to, member)| bytes(&["SMOVE", from[0], to[0], member])),
        1 => scanned.prop_map(|(name, keys, pattern)| bytes(&[name, keys[0], "0", "COUNT", "5", "MATCH", pattern])),
    ]
}

/// Generates sums of numbers with many digits, whose text depends on every rounding step.
fn of_numbers() -> impl Strategy<Value = Words> {
    let number = "-?[0-9]{1,20}(\\.[0-9]{1,25})?(e-?[0-9]{1,2})?";
    let name = select(&["HINCRBYFLOAT", "HINCRBYFLOAT", "HSET"][..]);
    (name, number).prop_map(|(name, number)| bytes(&[name, "h", "f", &number]))
}

/// Generates a command, or an unknown name, with mostly valid arguments.
pub(crate) fn command() -> impl Strategy<Value = Words> {
    let families = FAMILIES.map(|(often, family)| (often, family.command()));
    prop_oneof![
        6 => prop::strategy::Union::new_weighted(families.into()),
        2 => with_options(),
        2 => of_sets(),
        1 => of_numbers(),
    ]
}
