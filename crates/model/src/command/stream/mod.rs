//! Streams. Each entry, consumer group, consumer and pending entry is an element of its own.

mod change;
mod claim;
mod copy;
mod delete;
mod dump;
mod entries;
mod group;
mod groups;
mod id;
mod idle;
mod info;
mod pending;
mod range;
mod read;
mod read_options;
mod record;
mod references;
mod state;
mod trim;

pub(crate) use copy::copy;
pub(crate) use dump::{dumped, restore, visit};

use super::access::{RO, RO_ACCESS, RW_DELETE, RW_INSERT, RW_UPDATE};
use super::help;
use crate::args::Args;
use crate::error::ErrorReply;
use crate::reply::Reply;
use crate::spec::argument::{Argument, KEY, KEYS};
use crate::spec::flags::{Categories, Flags, Group};
use crate::spec::keys::{KeyPlace, KeySpec};
use crate::spec::{AnswerFn, Available, CommandSpec, DataFn, Run};

const READ: Flags = Flags::READONLY;
const WRITE: Flags = Flags::WRITE;
const FAST: Flags = WRITE.with(Flags::FAST);
const GROWING: Flags = WRITE.with(Flags::DENYOOM);

const CHANGING: &[&str] = &["nondeterministic_output"];
const PER_RETURNED: &str = "O(N) where N is the number of entries returned.";
const PER_ID: &str = "O(N) where N is the number of ids.";
const PER_ID_AND_GROUP: &str =
    "O(N) where N is the number of ids, times the number of groups with DELREF or ACKED.";
const PER_PENDING: &str = "O(N) where N is the number of pending entries.";

const GROUP: Argument = Argument::string("group");
const CONSUMER: Argument = Argument::string("consumer");
const ID: Argument = Argument::string("ID");
const COUNT: Argument = Argument::integer("count").token("COUNT").optional();
const IDS: &[Argument] = &[KEY, ID.multiple()];

const COUNTED_IDS: Argument =
    Argument::block("ids", &[Argument::integer("numids"), Argument::string("id").multiple()]).token("IDS");
const POLICY: Argument = Argument::one_of(
    "condition",
    &[
        Argument::word("keepref", "KEEPREF"),
        Argument::word("delref", "DELREF"),
        Argument::word("acked", "ACKED"),
    ],
)
.optional();

const TRIM: &[Argument] = &[
    Argument::one_of(
        "strategy",
        &[Argument::word("maxlen", "MAXLEN"), Argument::word("minid", "MINID").since("6.2.0")],
    ),
    Argument::one_of("operator", &[Argument::word("equal", "="), Argument::word("approximately", "~")])
        .optional(),
    Argument::string("threshold"),
    Argument::integer("count").token("LIMIT").since("6.2.0").optional(),
    POLICY.since("8.2.0"),
];

const STREAMS: Argument = Argument::block("streams", &[KEYS, ID.multiple()]).token("STREAMS");
const BLOCK: Argument = Argument::integer("milliseconds").token("BLOCK").optional();

const NODES: &str = "`~` trims in multiples of 96 entries, regardless of their size, unless it empties the \
     stream, or `DELREF` or `ACKED` is given.";
const IN_SCRIPTS: &str = "`BLOCK` is allowed in scripts, where it does not block.";
const XREADGROUP_DIFFERS: &str = "A read with `>` that finds no entries updates the seen time at most every 10 seconds. \
     `CLAIM` reads all pending entries of the group, and orders those with equal idle times by id. \
     `BLOCK` is allowed in scripts, where it does not block.";

/// Builds the specification of a stream command. It lists no keyspace events, because stream commands record
/// all their events during evaluation.
const fn spec(name: &'static str, arity: i32, run: DataFn) -> CommandSpec {
    CommandSpec::new(name, arity, Group::Stream, Run::Data(run))
        .category(Categories::STREAM)
        .available(Available::No)
        .events(|_| Vec::new())
}

const fn read(name: &'static str, arity: i32, run: DataFn) -> CommandSpec {
    spec(name, arity, run).category(Categories::STREAM.with(Categories::BLOCKING)).costs(PER_RETURNED)
}

/// Describes the keys after `STREAMS`, which is word `from` or a later one.
const fn streams(from: usize) -> KeySpec {
    KeySpec { access: RO_ACCESS, place: KeyPlace::HalfAfter { word: "STREAMS", from } }
}

pub(crate) const SPECS: &[CommandSpec] = &[
    spec("xadd", -5, change::xadd)
        .key(RW_UPDATE)
        .flags(GROWING.with(Flags::FAST).with(Flags::WAKES_READERS))
        .arguments(&[
            KEY,
            Argument::word("nomkstream", "NOMKSTREAM").since("6.2.0").optional(),
            Argument::block("trim", TRIM).optional(),
            Argument::one_of("id-selector", &[Argument::word("auto-id", "*"), Argument::string("id")]),
            Argument::block("data", &[Argument::string("field"), Argument::string("value")]).multiple(),
        ])
        .tips(CHANGING)
        .costs("O(1); O(N) when trimming, where N is the number of entries removed.")
        .differs(NODES)
        .docs("5.0.0", "Adds an entry to a stream and returns its id."),
    spec("xtrim", -4, change::xtrim)
        .key(RW_DELETE)
        .flags(WRITE)
        .arguments(&[KEY, Argument::block("trim", TRIM)])
        .tips(CHANGING)
        .costs("O(N) where N is the number of entries removed or remaining, whichever is smaller.")
        .differs(NODES)
        .docs("5.0.0", "Removes the oldest entries of a stream, with `ACKED` only those that no consumer group still needs, and returns their number."),
    spec("xdel", -3, change::xdel)
        .key(RW_DELETE)
        .flags(FAST)
        .arguments(IDS)
        .costs(PER_ID)
        .docs("5.0.0", "Deletes entries of a stream and returns their number."),
    spec("xdelex", -5, delete::xdelex)
        .key(RW_DELETE)
        .flags(FAST)
        .arguments(&[KEY, POLICY, COUNTED_IDS])
        .costs(PER_ID_AND_GROUP)
        .docs("8.2.0", "Deletes entries of a stream, with `ACKED` only those that no consumer group still needs."),
    spec("xackdel", -6, delete::xackdel)
        .key(&["RW", "update", "delete"])
        .flags(FAST)
        .arguments(&[KEY, GROUP, POLICY, COUNTED_IDS])
        .costs(PER_ID_AND_GROUP)
        .docs("8.2.0", "Acknowledges pending entries of a consumer group and deletes them as XDELEX does."),
    spec("xsetid", -3, change::xsetid)
        .key(RW_UPDATE)
        .flags(GROWING.with(Flags::FAST))
        .arguments(&[
            KEY,
            Argument::string("last-id"),
            Argument::integer("entries-added").token("ENTRIESADDED").since("7.0.0").optional(),
            Argument::string("max-deleted-id").token("MAXDELETEDID").since("7.0.0").optional(),
        ])
        .docs("5.0.0", "Sets a stream's last id, and optionally its count of added entries and a nonzero highest deleted id."),
    spec("xlen", 2, range::xlen)
        .key(RO)
        .flags(READ.with(Flags::FAST))
        .arguments(&[KEY])
        .docs("5.0.0", "Returns the number of entries of a stream."),
    spec("xrange", -4, range::xrange)
        .long_reply(range::paged_xrange)
        .key(RO_ACCESS)
        .flags(READ)
        .arguments(&[KEY, Argument::string("start"), Argument::string("end"), COUNT])
        .costs(PER_RETURNED)
        .docs("5.0.0", "Returns the entries of a stream in a range of ids."),
    spec("xrevrange", -4, range::xrevrange)
        .long_reply(range::paged_xrevrange)
        .key(RO_ACCESS)
        .flags(READ)
        .arguments(&[KEY, Argument::string("end"), Argument::string("start"), COUNT])
        .costs(PER_RETURNED)
        .docs("5.0.0", "Returns the entries of a stream in a range of ids, in reverse order."),
    read("xread", -4, read::xread)
        .key_specs(&[streams(1)])
        .flags(READ.with(Flags::BLOCKING))
        .arguments(&[COUNT, BLOCK, STREAMS])
        .differs(IN_SCRIPTS)
        .blocking(|args| read_options::blocking_call(args, false), None)
        .docs(
            "5.0.0",
            "Returns the entries of streams after the given ids, or the last entry for `+`. With BLOCK, can wait for new entries.",
        ),
    read("xreadgroup", -7, read::xreadgroup)
        .key_specs(&[streams(4)])
        .flags(WRITE.with(Flags::BLOCKING))
        .arguments(&[
            Argument::block("group-block", &[GROUP, CONSUMER]).token("GROUP"),
            COUNT,
            BLOCK,
            Argument::integer("min-idle-time").token("CLAIM").optional(),
            Argument::word("noack", "NOACK").optional(),
            STREAMS,
        ])
        .differs(XREADGROUP_DIFFERS)
        .blocking(|args| read_options::blocking_call(args, true), None)
        .docs(
            "5.0.0",
            "Returns entries not yet delivered to the group (id `>`), or the consumer's pending entries. \
             With `>`, CLAIM also takes over idle pending entries, and BLOCK can wait for entries.",
        ),
    spec("xack", -4, pending::xack)
        .key(RW_UPDATE)
        .flags(FAST)
        .arguments(&[KEY, GROUP, ID.multiple()])
        .costs(PER_ID)
        .docs("5.0.0", "Acknowledges pending entries of a consumer group and returns their number."),
    spec("xpending", -3, pending::xpending)
        .key(RO_ACCESS)
        .flags(READ)
        .arguments(&[
            KEY,
            GROUP,
            Argument::block(
                "filters",
                &[
                    Argument::integer("min-idle-time").token("IDLE").since("6.2.0").optional(),
                    Argument::string("start"),
                    Argument::string("end"),
                    Argument::integer("count"),
                    CONSUMER.optional(),
                ],
            )
            .optional(),
        ])
        .tips(CHANGING)
        .costs("O(N) where N is the number of entries examined, or of consumers.")
        .docs("5.0.0", "Summarises or lists the pending entries of a consumer group."),
    spec("xclaim", -6, claim::xclaim)
        .key(RW_UPDATE)
        .flags(FAST.with(Flags::RETURNS_DATA))
        .arguments(&[
            KEY,
            GROUP,
            CONSUMER,
            Argument::string("min-idle-time"),
            ID.multiple(),
            Argument::integer("ms").token("IDLE").optional(),
            Argument::unix_time("unix-time-milliseconds").token("TIME").optional(),
            Argument::integer("count").token("RETRYCOUNT").optional(),
            Argument::word("force", "FORCE").optional(),
            Argument::word("justid", "JUSTID").optional(),
            Argument::string("lastid").token("LASTID").optional(),
        ])
        .tips(CHANGING)
        .costs(PER_ID)
        .docs("5.0.0", "Transfers pending entries to a consumer of the group and returns them."),
    spec("xautoclaim", -6, claim::xautoclaim)
        .key(RW_DELETE)
        .flags(FAST.with(Flags::RETURNS_DATA))
        .arguments(&[
            KEY,
            GROUP,
            CONSUMER,
            Argument::string("min-idle-time"),
            Argument::string("start"),
            COUNT,
            Argument::word("justid", "JUSTID").optional(),
        ])
        .tips(CHANGING)
        .costs("O(N) where N is COUNT.")
        .docs(
            "6.2.0",
            "Scans for pending entries that have been idle for a given time and transfers them to a \
             consumer.",
        ),
    CommandSpec::new("xgroup", -2, Group::Stream, Run::Container)
        .subcommands(XGROUP)
        .costs("Depends on subcommand.")
        .docs("5.0.0", "A container for commands that manage consumer groups."),
    CommandSpec::new("xinfo", -2, Group::Stream, Run::Container)
        .subcommands(XINFO)
        .costs("Depends on subcommand.")
        .docs("5.0.0", "A container for commands that describe streams."),
];

const fn sub(name: &'static str, arity: i32, run: DataFn, access: &'static [KeySpec]) -> CommandSpec {
    spec(name, arity, run).key_specs(access)
}

const fn answer(name: &'static str, run: AnswerFn) -> CommandSpec {
    CommandSpec::new(name, 2, Group::Stream, Run::Answer(run))
        .flags(Flags::LOADING.with(Flags::STALE))
        .category(Categories::STREAM)
        .available(Available::No)
}

const INSERTED: &[KeySpec] = &[KeySpec::range(2, 2, RW_INSERT)];
const UPDATED: &[KeySpec] = &[KeySpec::range(2, 2, RW_UPDATE)];
const DELETED: &[KeySpec] = &[KeySpec::range(2, 2, RW_DELETE)];
const ACCESSED: &[KeySpec] = &[KeySpec::range(2, 2, RO_ACCESS)];

const ID_OR_LAST: Argument =
    Argument::one_of("id-selector", &[Argument::string("id"), Argument::word("new-id", "$")]);

const XGROUP: &[CommandSpec] = &[
    sub("xgroup|create", -5, groups::create, INSERTED)
        .flags(GROWING)
        .arguments(&[
            KEY,
            GROUP,
            ID_OR_LAST,
            Argument::word("mkstream", "MKSTREAM").optional(),
            Argument::integer("entries-read").token("ENTRIESREAD").optional(),
        ])
        .docs("5.0.0", "Creates a consumer group that starts reading after an id."),
    sub("xgroup|setid", -5, groups::set_id, UPDATED)
        .flags(WRITE)
        .arguments(&[
            KEY,
            GROUP,
            ID_OR_LAST,
            Argument::integer("entriesread").shown_as("entries-read").token("ENTRIESREAD").optional(),
        ])
        .docs("5.0.0", "Sets the last delivered id of a consumer group."),
    sub("xgroup|destroy", 4, groups::destroy, DELETED)
        .flags(WRITE.with(Flags::WAKES_READERS))
        .arguments(&[KEY, GROUP])
        .costs(PER_PENDING)
        .docs("5.0.0", "Deletes a consumer group."),
    sub("xgroup|createconsumer", 5, groups::create_consumer, INSERTED)
        .flags(GROWING)
        .arguments(&[KEY, GROUP, CONSUMER])
        .docs("6.2.0", "Creates a consumer in a group."),
    sub("xgroup|delconsumer", 5, groups::delete_consumer, DELETED)
        .flags(WRITE)
        .arguments(&[KEY, GROUP, CONSUMER])
        .costs(PER_PENDING)
        .docs("5.0.0", "Deletes a consumer and returns the number of its pending entries."),
    answer("xgroup|help", xgroup_help).docs("5.0.0", "Lists the subcommands of XGROUP."),
];

const XINFO: &[CommandSpec] = &[
    sub("xinfo|stream", -3, info::stream, ACCESSED)
        .flags(READ)
        .arguments(&[KEY, Argument::block("full-block", &[Argument::word("full", "FULL"), COUNT]).optional()])
        .differs("The radix tree statistics are estimated from the length of the stream.")
        .docs("5.0.0", "Describes a stream, with `FULL` also its groups, consumers and pending entries."),
    sub("xinfo|groups", 3, info::groups, ACCESSED)
        .flags(READ)
        .arguments(&[KEY])
        .docs("5.0.0", "Describes the consumer groups of a stream."),
    sub("xinfo|consumers", 4, info::consumers, ACCESSED)
        .flags(READ)
        .arguments(&[KEY, GROUP])
        .tips(CHANGING)
        .docs("5.0.0", "Describes the consumers of a group."),
    answer("xinfo|help", xinfo_help).docs("5.0.0", "Lists the subcommands of XINFO."),
];

fn xgroup_help(_args: Args<'_>) -> Result<Reply, ErrorReply> {
    Ok(help::of("xgroup", XGROUP))
}

fn xinfo_help(_args: Args<'_>) -> Result<Reply, ErrorReply> {
    Ok(help::of("xinfo", XINFO))
}
