//! Lists.

pub(crate) mod blocking;
mod change;
mod ends;
mod position;
mod read;

pub(crate) use blocking::{check_ends, several};

use super::access::{RO, RO_ACCESS, RW_ACCESS_DELETE, RW_DELETE, RW_INSERT, RW_UPDATE};
use crate::spec::argument::{Argument, KEY, KEYS};
use crate::spec::flags::{Categories, Flags, Group};
use crate::spec::keys::KeySpec;
use crate::spec::{Available, CommandSpec, DataFn, Run};

const READ: Flags = Flags::READONLY;
const WRITE: Flags = Flags::WRITE;
const GROWING: Flags = Flags::WRITE.with(Flags::DENYOOM);

const ELEMENT: Argument = Argument::string("element");
const INDEX: Argument = Argument::integer("index");
const RANGE: &[Argument] = &[KEY, Argument::integer("start"), Argument::integer("stop")];
const COUNT: Argument = Argument::integer("count");
const ENDS: &[Argument] = &[Argument::word("left", "LEFT"), Argument::word("right", "RIGHT")];
const SIDES: &[Argument] = &[Argument::word("before", "BEFORE"), Argument::word("after", "AFTER")];
const PUSHED: &[Argument] = &[KEY, ELEMENT.multiple()];
const POPPED: &[Argument] = &[KEY, COUNT.since("6.2.0").optional()];
const BOTH_KEYS: [Argument; 2] = [Argument::key("source", 0), Argument::key("destination", 1)];

const FROM_ONE_TO_ANOTHER: &[KeySpec] =
    &[KeySpec::range(1, 1, RW_ACCESS_DELETE), KeySpec::range(2, 2, RW_INSERT)];

/// The complexity for a packed list: it is one value, which a write copies and a lookup scans.
const PER_LIST: &str = "O(N) where N is the size of the list.";

const fn spec(name: &'static str, arity: i32, run: DataFn) -> CommandSpec {
    CommandSpec::new(name, arity, Group::List, Run::Data(run))
        .category(Categories::LIST)
        .available(Available::No)
        .costs(PER_LIST)
}

const fn push(name: &'static str, run: DataFn) -> CommandSpec {
    spec(name, -3, run).key(RW_INSERT).flags(GROWING.with(Flags::FAST)).arguments(PUSHED)
}

const fn pop(name: &'static str, run: DataFn) -> CommandSpec {
    spec(name, -2, run).key(RW_ACCESS_DELETE).flags(WRITE.with(Flags::FAST)).arguments(POPPED)
}

pub(crate) const SPECS: &[CommandSpec] = &[
    push("lpush", ends::lpush)
        .docs("1.0.0", "Puts elements in front of a list, one after the other: the last one comes first."),
    push("rpush", ends::rpush).docs("1.0.0", "Adds elements to the end of a list."),
    push("lpushx", ends::lpushx)
        .docs("2.2.0", "Puts elements in front of a list, one after the other, only if the list exists."),
    push("rpushx", ends::rpushx)
        .docs("2.2.0", "Adds elements to the end of a list, only if the list exists."),
    pop("lpop", ends::lpop).docs("1.0.0", "Removes and returns the first elements of a list."),
    pop("rpop", ends::rpop).docs("1.0.0", "Removes and returns the last elements of a list, the last one first."),
    spec("lmpop", -4, ends::lmpop)
        .key_specs(&[KeySpec::counted(1, RW_ACCESS_DELETE)])
        .flags(WRITE)
        .arguments(&[
            Argument::integer("numkeys"),
            KEYS,
            Argument::one_of("where", ENDS),
            COUNT.token("COUNT").optional(),
        ])
        .docs("7.0.0", "Removes and returns elements from one end of the first of several lists that has any."),
    spec("lmove", 5, ends::lmove)
        .key_specs(FROM_ONE_TO_ANOTHER)
        .flags(GROWING)
        .arguments(&[
            BOTH_KEYS[0],
            BOTH_KEYS[1],
            Argument::one_of("wherefrom", ENDS),
            Argument::one_of("whereto", ENDS),
        ])
        .docs("6.2.0", "Moves an element from one end of a list to one end of another, or of the same, and returns it."),
    spec("rpoplpush", 3, ends::rpoplpush)
        .key_specs(FROM_ONE_TO_ANOTHER)
        .flags(GROWING)
        .arguments(&BOTH_KEYS)
        .deprecated("6.2.0", "`LMOVE` with the `RIGHT` and `LEFT` arguments")
        .docs("1.2.0", "Moves the last element of a list to the front of another, or of the same, and returns it."),
    spec("llen", 2, read::llen)
        .key(RO)
        .flags(READ.with(Flags::FAST))
        .arguments(&[KEY])
        .docs("1.0.0", "Counts the elements of a list."),
    spec("lindex", 3, read::lindex)
        .key(RO_ACCESS)
        .flags(READ)
        .arguments(&[KEY, INDEX])
        .docs("1.0.0", "Returns an element of a list by its place; negative ones count from the end."),
    spec("lrange", 4, read::lrange)
        .long_reply(read::tell_range)
        .key(RO_ACCESS)
        .flags(READ)
        .arguments(RANGE)
        .docs("1.0.0", "Returns a part of a list, by first and last place; negative ones count from the end."),
    spec("lpos", -3, read::lpos)
        .key(RO_ACCESS)
        .flags(READ)
        .arguments(&[
            KEY,
            ELEMENT,
            Argument::integer("rank").token("RANK").optional(),
            Argument::integer("num-matches").token("COUNT").optional(),
            Argument::integer("len").token("MAXLEN").optional(),
        ])
        .docs("6.0.6", "Returns the places at which a list has an element."),
    spec("lset", 4, change::lset)
        .key(RW_UPDATE)
        .flags(GROWING)
        .arguments(&[KEY, INDEX, ELEMENT])
        .docs("1.0.0", "Replaces an element of a list, by its place."),
    spec("linsert", 5, change::linsert)
        .key(RW_INSERT)
        .flags(GROWING)
        .arguments(&[KEY, Argument::one_of("where", SIDES), Argument::string("pivot"), ELEMENT])
        .docs("2.2.0", "Inserts an element into a list, before or after the first one that equals the pivot."),
    spec("lrem", 4, change::lrem)
        .key(RW_DELETE)
        .flags(WRITE)
        .arguments(&[KEY, COUNT, ELEMENT])
        .docs("1.0.0", "Removes the first elements of a list that equal this one; with a negative count the last, with 0 all."),
    spec("ltrim", 4, change::ltrim)
        .key(RW_DELETE)
        .flags(WRITE)
        .arguments(RANGE)
        .docs("1.0.0", "Keeps only a part of a list, by first and last place; negative ones count from the end."),
];
