//! Hashes.

mod add;
mod expire;
mod fields;
mod random;
mod read;
mod with_time;
mod write;

use super::access::{RO, RO_ACCESS, RW_ACCESS_DELETE, RW_ACCESS_UPDATE, RW_DELETE, RW_INSERT, RW_UPDATE};
use super::expiry::{CONDITION, EXPIRATION_OF_GETEX, MILLISECONDS, SECONDS, UNIX_MILLISECONDS, UNIX_SECONDS};
use crate::event::{EventClasses, only_deletion};
use crate::spec::argument::{Argument, ArgumentKind, KEY, VALUE};
use crate::spec::flags::{Categories, Flags, Group};
use crate::spec::{Available, CommandSpec, DataFn, Run};

const READ: Flags = Flags::READONLY.with(Flags::FAST);
const WRITE: Flags = Flags::WRITE.with(Flags::FAST);
const GROWING: Flags = WRITE.with(Flags::DENYOOM);

const FIELD: Argument = Argument::string("field");
const FIELDS: Argument = FIELD.multiple();
const PAIRS: Argument = Argument::block("data", &[FIELD, VALUE]).multiple();
const COUNTED_FIELDS: Argument =
    Argument::block("fields", &[Argument::integer("numfields"), FIELDS]).token("FIELDS");

const UNORDERED: &[&str] = &["nondeterministic_output_order"];
const PER_HASH: &str = "O(N) where N is the size of the hash.";
const PER_FIELD: &str = "O(N) where N is the number of fields given.";
/// The Redis versions that introduced the newest hash commands.
const SINCE_8: &str = "8.0.0";
const SINCE_7_4: &str = "7.4.0";

const fn spec(name: &'static str, arity: i32, run: DataFn) -> CommandSpec {
    CommandSpec::new(name, arity, Group::Hash, Run::Data(run))
        .category(Categories::HASH)
        .available(Available::No)
}

const fn expiring(name: &'static str, run: DataFn) -> CommandSpec {
    spec(name, -6, run).key(RW_UPDATE).flags(WRITE).events(only_deletion).costs(PER_FIELD)
}

const fn lifetime(name: &'static str, run: DataFn) -> CommandSpec {
    spec(name, -5, run).key(RO_ACCESS).flags(READ).arguments(&[KEY, COUNTED_FIELDS]).costs(PER_FIELD)
}

pub(crate) const SPECS: &[CommandSpec] = &[
    spec("hset", -4, add::hset)
        .key(RW_UPDATE)
        .flags(GROWING)
        .arguments(&[KEY, PAIRS])
        .costs(PER_FIELD)
        .docs("2.0.0", "Sets fields of a hash."),
    spec("hmset", -4, add::hmset)
        .key(RW_UPDATE)
        .flags(GROWING)
        .arguments(&[KEY, PAIRS])
        .costs(PER_FIELD)
        .deprecated("4.0.0", "`HSET` with multiple field-value pairs")
        .events(|change| change.written(EventClasses::HASH, "hset"))
        .docs("2.0.0", "The old form of HSET, which returns OK."),
    spec("hsetnx", 4, add::hsetnx)
        .key(RW_INSERT)
        .flags(GROWING)
        .arguments(&[KEY, FIELD, VALUE])
        .events(|change| change.written(EventClasses::HASH, "hset"))
        .docs("2.0.0", "Sets a field of a hash only if the field does not exist."),
    spec("hsetex", -6, with_time::hsetex)
        .key(RW_UPDATE)
        .flags(GROWING)
        .arguments(&[
            KEY,
            Argument::one_of("condition", &[Argument::word("fnx", "FNX"), Argument::word("fxx", "FXX")])
                .optional(),
            Argument::one_of(
                "expiration",
                &[
                    SECONDS.token("EX"),
                    MILLISECONDS.token("PX"),
                    UNIX_SECONDS.token("EXAT"),
                    UNIX_MILLISECONDS.token("PXAT"),
                    Argument::word("keepttl", "KEEPTTL"),
                ],
            )
            .optional(),
            Argument::block("fields", &[Argument::integer("numfields"), PAIRS]).token("FIELDS"),
        ])
        .costs(PER_FIELD)
        .events(only_deletion)
        .docs(
            SINCE_8,
            "Sets fields of a hash and their time to live, optionally only if all or none of them exist.",
        ),
    spec("hincrby", 4, add::hincrby)
        .key(RW_ACCESS_UPDATE)
        .flags(GROWING)
        .arguments(&[KEY, FIELD, Argument::integer("increment")])
        .docs("2.0.0", "Increments an integer in a field of a hash. A missing field counts as 0."),
    spec("hincrbyfloat", 4, add::hincrbyfloat)
        .key(RW_ACCESS_UPDATE)
        .flags(GROWING)
        .arguments(&[KEY, FIELD, Argument::new("increment", ArgumentKind::Double)])
        .docs(
            "2.6.0",
            "Increments a floating-point number in a field of a hash. A missing field counts as 0.",
        ),
    spec("hdel", -3, write::hdel)
        .key(RW_DELETE)
        .flags(WRITE)
        .arguments(&[KEY, FIELDS])
        .costs(PER_FIELD)
        .docs("2.0.0", "Deletes fields of a hash, and the hash if no fields remain."),
    spec("hgetdel", -5, write::hgetdel)
        .key(RW_ACCESS_DELETE)
        .flags(WRITE)
        .arguments(&[KEY, COUNTED_FIELDS])
        .costs(PER_FIELD)
        .events(|change| change.modified(EventClasses::HASH, "hdel"))
        .docs(SINCE_8, "Returns the values of fields of a hash and deletes the fields."),
    spec("hgetex", -5, with_time::hgetex)
        .key(RW_ACCESS_UPDATE)
        .flags(WRITE)
        .arguments(&[KEY, EXPIRATION_OF_GETEX, COUNTED_FIELDS])
        .costs(PER_FIELD)
        .events(only_deletion)
        .docs(SINCE_8, "Returns the values of hash fields, and optionally changes their time to live."),
    expiring("hexpire", expire::hexpire)
        .arguments(&[KEY, SECONDS, CONDITION.since(SINCE_7_4), COUNTED_FIELDS])
        .docs(SINCE_7_4, "Sets the time to live of fields of a hash in seconds."),
    expiring("hpexpire", expire::hpexpire)
        .arguments(&[KEY, MILLISECONDS, CONDITION.since(SINCE_7_4), COUNTED_FIELDS])
        .docs(SINCE_7_4, "Sets the time to live of fields of a hash in milliseconds."),
    expiring("hexpireat", expire::hexpireat)
        .arguments(&[KEY, UNIX_SECONDS, CONDITION.since(SINCE_7_4), COUNTED_FIELDS])
        .docs(SINCE_7_4, "Sets the expiry time of hash fields as a Unix time in seconds."),
    expiring("hpexpireat", expire::hpexpireat)
        .arguments(&[KEY, UNIX_MILLISECONDS, CONDITION.since(SINCE_7_4), COUNTED_FIELDS])
        .docs(SINCE_7_4, "Sets the expiry time of hash fields as a Unix time in milliseconds."),
    spec("hpersist", -5, expire::hpersist)
        .key(RW_UPDATE)
        .flags(WRITE)
        .arguments(&[KEY, COUNTED_FIELDS])
        .costs(PER_FIELD)
        .events(only_deletion)
        .docs(SINCE_7_4, "Removes the time to live of hash fields."),
    lifetime("httl", expire::httl)
        .tips(&["nondeterministic_output"])
        .docs(SINCE_7_4, "Returns the time to live of hash fields in seconds."),
    lifetime("hpttl", expire::hpttl)
        .tips(&["nondeterministic_output"])
        .docs(SINCE_7_4, "Returns the time to live of hash fields in milliseconds."),
    lifetime("hexpiretime", expire::hexpiretime)
        .docs(SINCE_7_4, "Returns the expiry time of hash fields as a Unix time in seconds."),
    lifetime("hpexpiretime", expire::hpexpiretime)
        .docs(SINCE_7_4, "Returns the expiry time of hash fields as a Unix time in milliseconds."),
    spec("hget", 3, read::hget)
        .key(RO_ACCESS)
        .flags(READ)
        .arguments(&[KEY, FIELD])
        .docs("2.0.0", "Returns the value of a field of a hash."),
    spec("hmget", -3, read::hmget)
        .key(RO_ACCESS)
        .flags(READ)
        .arguments(&[KEY, FIELDS])
        .costs(PER_FIELD)
        .docs("2.0.0", "Returns the values of hash fields, with nil for missing fields."),
    spec("hexists", 3, read::hexists)
        .key(RO)
        .flags(READ)
        .arguments(&[KEY, FIELD])
        .docs("2.0.0", "Returns whether a hash has a field."),
    spec("hstrlen", 3, read::hstrlen)
        .key(RO)
        .flags(READ)
        .arguments(&[KEY, FIELD])
        .docs("3.2.0", "Returns the length in bytes of a field's value."),
    spec("hlen", 2, read::hlen)
        .key(RO)
        .flags(READ)
        .arguments(&[KEY])
        .docs("2.0.0", "Counts the fields of a hash."),
    spec("hgetall", 2, read::hgetall)
        .long_reply(read::paged_all)
        .key(RO_ACCESS)
        .flags(Flags::READONLY)
        .arguments(&[KEY])
        .tips(UNORDERED)
        .costs(PER_HASH)
        .docs("2.0.0", "Returns all fields of a hash with their values."),
    spec("hkeys", 2, read::hkeys)
        .long_reply(read::paged_names)
        .key(RO_ACCESS)
        .flags(Flags::READONLY)
        .arguments(&[KEY])
        .tips(UNORDERED)
        .costs(PER_HASH)
        .docs("2.0.0", "Returns all fields of a hash."),
    spec("hvals", 2, read::hvals)
        .long_reply(read::paged_values)
        .key(RO_ACCESS)
        .flags(Flags::READONLY)
        .arguments(&[KEY])
        .tips(UNORDERED)
        .costs(PER_HASH)
        .docs("2.0.0", "Returns all values of a hash."),
    spec("hscan", -3, read::hscan)
        .key(RO_ACCESS)
        .flags(Flags::READONLY)
        .arguments(super::scan::HASH_ARGUMENTS)
        .tips(&["nondeterministic_output"])
        .costs(super::scan::COSTS)
        .differs(super::scan::DIFFERS)
        .docs("2.8.0", "Iterates over the fields and values of a hash."),
    spec("hrandfield", -2, random::hrandfield)
        .key(RO_ACCESS)
        .flags(Flags::READONLY)
        .arguments(&[
            KEY,
            Argument::block(
                "options",
                &[Argument::integer("count"), Argument::word("withvalues", "WITHVALUES").optional()],
            )
            .optional(),
        ])
        .tips(&["nondeterministic_output"])
        .costs("O(N) where N is the number of fields returned.")
        .docs("6.2.0", "Returns random fields of a hash. A negative count allows repetitions."),
];
