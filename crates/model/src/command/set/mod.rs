//! Sets.

mod change;
mod combine;
mod random;
mod read;

pub(super) use combine::intersection_limit;

use super::access::{OW_UPDATE, RO, RO_ACCESS, RW_ACCESS_DELETE, RW_DELETE, RW_INSERT, RW_UPDATE};
use crate::event::result_stored;
use crate::spec::argument::{Argument, KEY, KEYS};
use crate::spec::flags::{Categories, Flags, Group};
use crate::spec::keys::KeySpec;
use crate::spec::{Available, CommandSpec, DataFn, Run};

const READ: Flags = Flags::READONLY.with(Flags::FAST);
const WRITE: Flags = Flags::WRITE.with(Flags::FAST);

const MEMBER: Argument = Argument::string("member");
const MEMBERS: Argument = MEMBER.multiple();
const COUNT: Argument = Argument::integer("count").optional();

const PER_SET: &str = "O(N) where N is the size of the set.";
const PER_MEMBER: &str = "O(N) where N is the number of members given.";
const PER_RETURNED: &str = "O(N) where N is the number of members returned.";
const PER_ALL: &str = "O(N) where N is the total size of all sets.";
const RANDOM: &[&str] = &["nondeterministic_output"];
const UNORDERED: &[&str] = &["nondeterministic_output_order"];

const fn spec(name: &'static str, arity: i32, run: DataFn) -> CommandSpec {
    CommandSpec::new(name, arity, Group::Set, Run::Data(run))
        .category(Categories::SET)
        .available(Available::No)
}

/// Builds the specification of a set operation that returns its result.
const fn combined(name: &'static str, run: DataFn) -> CommandSpec {
    spec(name, -2, run)
        .keys(-1, 1, RO_ACCESS)
        .flags(Flags::READONLY)
        .arguments(&[KEYS])
        .tips(UNORDERED)
        .costs(PER_ALL)
}

const STORED: &[Argument] = &[Argument::key("destination", 0), Argument::key("key", 1).multiple()];

/// Builds the specification of a set operation that stores its result in a key.
const fn stored(name: &'static str, run: DataFn, keys: &'static [KeySpec]) -> CommandSpec {
    spec(name, -3, run)
        .key_specs(keys)
        .flags(Flags::WRITE.with(Flags::DENYOOM))
        .arguments(STORED)
        .events(result_stored)
        .costs(PER_ALL)
}

const OVERWRITTEN: &[KeySpec] = &[KeySpec::range(1, 1, OW_UPDATE), KeySpec::range(2, -1, RO_ACCESS)];

pub(crate) const SPECS: &[CommandSpec] = &[
    spec("sadd", -3, change::sadd)
        .key(RW_INSERT)
        .flags(WRITE.with(Flags::DENYOOM))
        .arguments(&[KEY, MEMBERS])
        .costs(PER_MEMBER)
        .docs("1.0.0", "Adds members to a set."),
    spec("srem", -3, change::srem)
        .key(RW_DELETE)
        .flags(WRITE)
        .arguments(&[KEY, MEMBERS])
        .costs(PER_MEMBER)
        .docs("1.0.0", "Removes members from a set, and deletes the set if no members remain."),
    spec("smove", 4, change::smove)
        .key_specs(&[KeySpec::range(1, 1, RW_ACCESS_DELETE), KeySpec::range(2, 2, RW_INSERT)])
        .flags(WRITE)
        .arguments(&[Argument::key("source", 0), Argument::key("destination", 1), MEMBER])
        .events(change::smove_events)
        .docs("1.0.0", "Moves a member from one set to another."),
    spec("spop", -2, random::spop)
        .key(RW_ACCESS_DELETE)
        .flags(WRITE)
        .arguments(&[KEY, COUNT.since("3.2.0")])
        .tips(RANDOM)
        .costs("O(N) amortised, where N is the number of members returned.")
        .differs(
            "In a set of more than 4,096 members, single pops within 20 ms of each other may choose from \
             the same random window of up to about 128 members, which excludes members added in the \
             meantime.",
        )
        .docs("1.0.0", "Removes random members from a set and returns them."),
    spec("srandmember", -2, random::srandmember)
        .key(RO_ACCESS)
        .flags(Flags::READONLY)
        .arguments(&[KEY, COUNT.since("2.6.0")])
        .tips(RANDOM)
        .costs(PER_RETURNED)
        .docs("1.0.0", "Returns random members of a set. A negative count allows repetitions."),
    spec("scard", 2, read::scard)
        .key(RO)
        .flags(READ)
        .arguments(&[KEY])
        .docs("1.0.0", "Counts the members of a set."),
    spec("sismember", 3, read::sismember)
        .key(RO)
        .flags(READ)
        .arguments(&[KEY, MEMBER])
        .docs("1.0.0", "Returns whether a set has a member."),
    spec("smismember", -3, read::smismember)
        .key(RO_ACCESS)
        .flags(READ)
        .arguments(&[KEY, MEMBERS])
        .costs(PER_MEMBER)
        .docs("6.2.0", "Returns for each of several members whether a set has it."),
    spec("smembers", 2, read::smembers)
        .long_reply(read::paged_members)
        .key(RO_ACCESS)
        .flags(Flags::READONLY)
        .arguments(&[KEY])
        .tips(UNORDERED)
        .costs(PER_SET)
        .docs("1.0.0", "Returns all members of a set."),
    spec("sscan", -3, read::sscan)
        .key(RO_ACCESS)
        .flags(Flags::READONLY)
        .arguments(super::scan::ARGUMENTS)
        .tips(RANDOM)
        .costs(super::scan::COSTS)
        .differs(super::scan::DIFFERS)
        .docs("2.8.0", "Iterates over the members of a set."),
    combined("sinter", combine::sinter).docs("1.0.0", "Returns the intersection of sets."),
    combined("sunion", combine::sunion).docs("1.0.0", "Returns the union of sets."),
    combined("sdiff", combine::sdiff)
        .docs("1.0.0", "Returns the members of the first set that are in none of the others."),
    stored(
        "sinterstore",
        combine::sinterstore,
        &[KeySpec::range(1, 1, RW_UPDATE), KeySpec::range(2, -1, RO_ACCESS)],
    )
    .docs("1.0.0", "Stores the intersection of sets."),
    stored("sunionstore", combine::sunionstore, OVERWRITTEN).docs("1.0.0", "Stores the union of sets."),
    stored("sdiffstore", combine::sdiffstore, OVERWRITTEN)
        .docs("1.0.0", "Stores the members of the first set that are in none of the others."),
    spec("sintercard", -3, combine::sintercard)
        .key_specs(&[KeySpec::counted(1, RO_ACCESS)])
        .flags(Flags::READONLY)
        .arguments(&[
            Argument::integer("numkeys"),
            KEYS,
            Argument::integer("limit").token("LIMIT").optional(),
        ])
        .costs(PER_ALL)
        .docs("7.0.0", "Counts the members of the intersection of sets."),
];
