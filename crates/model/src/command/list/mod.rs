//! Lists.

pub(crate) mod blocking;
mod change;
mod ends;
mod position;
mod read;

use super::access::{RO, RO_ACCESS, RW_ACCESS_DELETE, RW_DELETE, RW_INSERT, RW_UPDATE};
use crate::event::{EventClasses, EventOrder};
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

// The time complexities below apply to expanded lists, which have one entry per element. A packed list is a
// single value of bounded size.
const PER_LIST: &str = "O(N) where N is the length of the list.";
const PER_PUSHED: &str = "O(N) where N is the number of elements pushed.";
const PER_POPPED: &str = "O(N) where N is the number of elements returned.";
const PER_KEY: &str = "O(N) where N is the number of keys.";
const PER_KEY_AND_POPPED: &str =
    "O(N+M) where N is the number of keys and M the number of elements returned.";

const fn spec(name: &'static str, arity: i32, run: DataFn) -> CommandSpec {
    CommandSpec::new(name, arity, Group::List, Run::Data(run))
        .category(Categories::LIST)
        .available(Available::No)
}

const fn push(name: &'static str, run: DataFn) -> CommandSpec {
    spec(name, -3, run).key(RW_INSERT).flags(GROWING.with(Flags::FAST)).arguments(PUSHED).costs(PER_PUSHED)
}

const fn pop(name: &'static str, run: DataFn) -> CommandSpec {
    spec(name, -2, run)
        .key(RW_ACCESS_DELETE)
        .flags(WRITE.with(Flags::FAST))
        .arguments(POPPED)
        .costs(PER_POPPED)
}

pub(crate) const SPECS: &[CommandSpec] = &[
    push("lpush", ends::lpush)
        .docs("1.0.0", "Prepends elements to a list one by one, so that the last argument becomes the head."),
    push("rpush", ends::rpush).docs("1.0.0", "Appends elements to a list."),
    push("lpushx", ends::lpushx)
        .events(|change| change.written(EventClasses::LIST, "lpush"))
        .docs("2.2.0", "Prepends elements to a list only if the list exists."),
    push("rpushx", ends::rpushx)
        .events(|change| change.written(EventClasses::LIST, "rpush"))
        .docs("2.2.0", "Appends elements to a list only if the list exists."),
    pop("lpop", ends::lpop).docs("1.0.0", "Removes and returns the first elements of a list."),
    pop("rpop", ends::rpop)
        .docs("1.0.0", "Removes and returns the last elements of a list, the last one first."),
    spec("lmpop", -4, ends::lmpop)
        .key_specs(&[KeySpec::counted(1, RW_ACCESS_DELETE)])
        .flags(WRITE)
        .arguments(&[
            Argument::integer("numkeys"),
            KEYS,
            Argument::one_of("where", ENDS),
            COUNT.token("COUNT").optional(),
        ])
        .events(|change| ends::pop_several_events(change, 1))
        .costs(PER_KEY_AND_POPPED)
        .docs("7.0.0", "Pops elements from one end of the first non-empty list."),
    spec("lmove", 5, ends::lmove)
        .key_specs(FROM_ONE_TO_ANOTHER)
        .flags(GROWING.with(Flags::MOVES))
        .arguments(&[
            BOTH_KEYS[0],
            BOTH_KEYS[1],
            Argument::one_of("wherefrom", ENDS),
            Argument::one_of("whereto", ENDS),
        ])
        .events(ends::lmove_events)
        .event_order(EventOrder::DestinationFirst)
        .docs(
            "6.2.0",
            "Pops an element from one end of a list, pushes it to one end of the same or another list, and \
             returns it.",
        ),
    spec("rpoplpush", 3, ends::rpoplpush)
        .key_specs(FROM_ONE_TO_ANOTHER)
        .flags(GROWING.with(Flags::MOVES))
        .arguments(&BOTH_KEYS)
        .deprecated("6.2.0", "`LMOVE` with the `RIGHT` and `LEFT` arguments")
        .events(ends::rpoplpush_events)
        .event_order(EventOrder::DestinationFirst)
        .docs(
            "1.2.0",
            "Pops the last element of a list, prepends it to the same or another list, and returns it.",
        ),
    spec("llen", 2, read::llen)
        .key(RO)
        .flags(READ.with(Flags::FAST))
        .arguments(&[KEY])
        .docs("1.0.0", "Counts the elements of a list."),
    spec("lindex", 3, read::lindex)
        .key(RO_ACCESS)
        .flags(READ)
        .arguments(&[KEY, INDEX])
        .docs("1.0.0", "Returns the element at an index of a list. Negative indexes count from the end."),
    spec("lrange", 4, read::lrange)
        .long_reply(read::paged_range)
        .key(RO_ACCESS)
        .flags(READ)
        .arguments(RANGE)
        .costs(PER_POPPED)
        .docs(
            "1.0.0",
            "Returns a range of a list by its first and last index. Negative indexes count from the end.",
        ),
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
        .costs(PER_LIST)
        .docs("6.0.6", "Returns the index of a matching element in a list, or with COUNT several indexes."),
    spec("lset", 4, change::lset)
        .key(RW_UPDATE)
        .flags(GROWING)
        .arguments(&[KEY, INDEX, ELEMENT])
        .docs("1.0.0", "Replaces the element at an index of a list."),
    spec("linsert", 5, change::linsert)
        .key(RW_INSERT)
        .flags(GROWING)
        .arguments(&[KEY, Argument::one_of("where", SIDES), Argument::string("pivot"), ELEMENT])
        .costs(PER_LIST)
        .docs(
            "2.2.0",
            "Inserts an element into a list, before or after the first one that equals the pivot.",
        ),
    spec("lrem", 4, change::lrem)
        .key(RW_DELETE)
        .flags(WRITE)
        .arguments(&[KEY, COUNT, ELEMENT])
        .costs(PER_LIST)
        .docs(
            "1.0.0",
            "Removes matching elements from a list: from the head, from the tail if the count is negative, \
             or all if it is 0.",
        ),
    spec("ltrim", 4, change::ltrim)
        .key(RW_DELETE)
        .flags(WRITE)
        .arguments(RANGE)
        .costs("O(N) at most, where N is the number of elements removed.")
        .docs("1.0.0", "Trims a list to a range of indexes. Negative indexes count from the end."),
];
