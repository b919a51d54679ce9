//! Streams. Each entry, consumer group, consumer and pending entry is an element of its own.

mod change;
mod claim;
mod copy;
mod dump;
mod entries;
mod group;
mod groups;
mod id;
mod info;
mod pending;
mod range;
mod read;
mod read_options;
mod record;
mod state;
mod trim;

pub(crate) use copy::copy;
pub(crate) use dump::{dumped, restore};
pub(crate) use read_options::ReadCall;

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
const PER_PENDING: &str = "O(N) where N is the number of pending entries.";

const GROUP: Argument = Argument::string("group");
const CONSUMER: Argument = Argument::string("consumer");
const ID: Argument = Argument::string("ID");
const COUNT: Argument = Argument::integer("count").token("COUNT").optional();
const IDS: &[Argument] = &[KEY, ID.multiple()];

const TRIM: &[Argument] = &[
    Argument::one_of(
        "strategy",
        &[Argument::word("maxlen", "MAXLEN"), Argument::word("minid", "MINID").since("6.2.0")],
    ),
    Argument::one_of("operator", &[Argument::word("equal", "="), Argument::word("approximately", "~")])
        .optional(),
    Argument::string("threshold"),
    Argument::integer("count").token("LIMIT").since("6.2.0").optional(),
];

const STREAMS: Argument = Argument::block("streams", &[KEYS, ID.multiple()]).token("STREAMS");
const BLOCK: Argument = Argument::integer("milliseconds").token("BLOCK").optional();

const NODES: &str = "`~` removes 96 entries at once, however long they are.";
const IN_SCRIPTS: &str = "`BLOCK` is allowed in scripts, where it does not wait.";
const SEEN: &str = "A consumer that gets nothing is noted as seen every 10 seconds, not each time. `BLOCK` is allowed in scripts, where it does not wait.";

const fn spec(name: &'static str, arity: i32, run: DataFn) -> CommandSpec {
    CommandSpec::new(name, arity, Group::Stream, Run::Data(run))
        .category(Categories::STREAM)
        .available(Available::No)
}

const fn read(name: &'static str, arity: i32, run: DataFn) -> CommandSpec {
    spec(name, arity, run).category(Categories::STREAM.with(Categories::BLOCKING)).costs(PER_RETURNED)
}

/// Describes the keys after `STREAMS`, which is word `from` or a later one.
const fn streams(from: usize) -> KeySpec {
    KeySpec { access: RO_ACCESS, place: KeyPlace::HalfBehind { word: "STREAMS", from } }
}

pub(crate) const SPECS: &[CommandSpec] = &[
    spec("xadd", -5, change::xadd)
        .key(RW_UPDATE)
        .flags(GROWING.with(Flags::FAST))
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
        .costs("O(N) where N is the number of entries removed or of those left, whichever is less.")
        .differs(NODES)
        .docs("5.0.0", "Removes entries from the start of a stream, and returns how many."),
    spec("xdel", -3, change::xdel)
        .key(RW_DELETE)
        .flags(FAST)
        .arguments(IDS)
        .costs(PER_ID)
        .docs("5.0.0", "Deletes entries of a stream, and returns how many."),
    spec("xsetid", -3, change::xsetid)
        .key(RW_UPDATE)
        .flags(GROWING.with(Flags::FAST))
        .arguments(&[
            KEY,
            Argument::string("last-id"),
            Argument::integer("entries-added").token("ENTRIESADDED").since("7.0.0").optional(),
            Argument::string("max-deleted-id").token("MAXDELETEDID").since("7.0.0").optional(),
        ])
        .docs("5.0.0", "Sets the last id of a stream, and what is known of its past."),
    spec("xlen", 2, range::xlen)
        .key(RO)
        .flags(READ.with(Flags::FAST))
        .arguments(&[KEY])
        .docs("5.0.0", "Returns the number of entries of a stream."),
    spec("xrange", -4, range::xrange)
        .long_reply(range::tell_xrange)
        .key(RO_ACCESS)
        .flags(READ)
        .arguments(&[KEY, Argument::string("start"), Argument::string("end"), COUNT])
        .costs(PER_RETURNED)
        .docs("5.0.0", "Returns the entries of a stream from one id to another."),
    spec("xrevrange", -4, range::xrevrange)
        .long_reply(range::tell_xrevrange)
        .key(RO_ACCESS)
        .flags(READ)
        .arguments(&[KEY, Argument::string("end"), Argument::string("start"), COUNT])
        .costs(PER_RETURNED)
        .docs("5.0.0", "Returns the entries of a stream from one id back to another."),
    read("xread", -4, read::xread)
        .key_specs(&[streams(1)])
        .flags(READ.with(Flags::BLOCKING))
        .arguments(&[COUNT, BLOCK, STREAMS])
        .differs(IN_SCRIPTS)
        .docs("5.0.0", "Returns the entries of streams behind the given ids; waits for some."),
    read("xreadgroup", -7, read::xreadgroup)
        .key_specs(&[streams(4)])
        .flags(WRITE.with(Flags::BLOCKING))
        .arguments(&[
            Argument::block("group-block", &[GROUP, CONSUMER]).token("GROUP"),
            COUNT,
            BLOCK,
            Argument::word("noack", "NOACK").optional(),
            STREAMS,
        ])
        .differs(SEEN)
        .docs("5.0.0", "Returns entries that no consumer of a group has got; waits for some. Or those that this one has not acknowledged."),
    spec("xack", -4, pending::xack)
        .key(RW_UPDATE)
        .flags(FAST)
        .arguments(&[KEY, GROUP, ID.multiple()])
        .costs(PER_ID)
        .docs("5.0.0", "Acknowledges entries that consumers of a group have got, and returns how many."),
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
        .costs("O(N) where N is the number of entries looked at, or of consumers.")
        .docs("5.0.0", "Counts or lists the entries that consumers of a group have not acknowledged."),
    spec("xclaim", -6, claim::xclaim)
        .key(RW_UPDATE)
        .flags(FAST)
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
        .docs("5.0.0", "Gives pending entries to another consumer of the group, and returns them."),
    spec("xautoclaim", -6, claim::xautoclaim)
        .key(RW_DELETE)
        .flags(FAST)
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
        .docs("6.2.0", "Gives the next entries that are pending for long to another consumer of the group."),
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
        .docs("5.0.0", "Creates a consumer group that begins behind an id."),
    sub("xgroup|setid", -5, groups::set_id, UPDATED)
        .flags(WRITE)
        .arguments(&[
            KEY,
            GROUP,
            ID_OR_LAST,
            Argument::integer("entriesread").shown_as("entries-read").token("ENTRIESREAD").optional(),
        ])
        .docs("5.0.0", "Sets the id behind which a consumer group reads on."),
    sub("xgroup|destroy", 4, groups::destroy, DELETED)
        .flags(WRITE)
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
        .docs("5.0.0", "Deletes a consumer, and returns how many entries it had not acknowledged."),
    answer("xgroup|help", xgroup_help).docs("5.0.0", "Explains the subcommands of XGROUP."),
];

const XINFO: &[CommandSpec] = &[
    sub("xinfo|stream", -3, info::stream, ACCESSED)
        .flags(READ)
        .arguments(&[KEY, Argument::block("full-block", &[Argument::word("full", "FULL"), COUNT]).optional()])
        .differs("The numbers of its radix tree are those that Redis would have for short entries.")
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
    answer("xinfo|help", xinfo_help).docs("5.0.0", "Explains the subcommands of XINFO."),
];

fn xgroup_help(_args: Args<'_>) -> Result<Reply, ErrorReply> {
    Ok(help::of("xgroup", XGROUP))
}

fn xinfo_help(_args: Args<'_>) -> Result<Reply, ErrorReply> {
    Ok(help::of("xinfo", XINFO))
}
