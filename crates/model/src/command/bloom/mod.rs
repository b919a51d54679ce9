//! The commands on Bloom filters, with the replies of Redis 8.8.

mod chunks;
mod info;
mod items;
mod options;

use super::access::{RO_ACCESS, RW_INSERT, RW_UPDATE};
use crate::error::{ErrorReply, Stop};
use crate::spec::argument::{Argument, ArgumentKind, KEY};
use crate::spec::flags::{Categories, Flags, Group};
use crate::spec::{Available, CommandSpec, DataFn, Run};

const SINCE: &str = "8.0.0";
const PER_ITEM: &str = "O(K) for each item, where K is the number of hashes of all layers.";

const ITEM: Argument = Argument::string("item");
const ERROR_RATE: Argument = Argument::new("error_rate", ArgumentKind::Double);
const CAPACITY: Argument = Argument::integer("capacity");
const EXPANSION: Argument = Argument::integer("expansion").token("EXPANSION").optional();
const NONSCALING: Argument = Argument::word("nonscaling", "NONSCALING").optional();
const ITERATOR: Argument = Argument::integer("iterator");

const fn spec(name: &'static str, arity: i32, run: DataFn) -> CommandSpec {
    CommandSpec::new(name, arity, Group::Bloom, Run::Data(run))
        .category(Categories::BLOOM)
        .available(Available::No)
}

const fn read(name: &'static str, arity: i32, run: DataFn) -> CommandSpec {
    spec(name, arity, run).key(RO_ACCESS).flags(Flags::READONLY.with(Flags::FAST)).arguments(&[KEY])
}

/// As in Redis, the writes have no keyspace events of their own.
const fn write(name: &'static str, arity: i32, run: DataFn) -> CommandSpec {
    spec(name, arity, run).key(RW_INSERT).flags(Flags::WRITE.with(Flags::DENYOOM)).events(|_| Vec::new())
}

pub(crate) const SPECS: &[CommandSpec] = &[
    write("bf.reserve", -4, items::reserve)
        .arguments(&[KEY, ERROR_RATE, CAPACITY, EXPANSION, NONSCALING])
        .differs("The filter's bits take no space until items are added. Unknown options are refused.")
        .docs(SINCE, "Creates an empty Bloom filter with an error rate and a capacity."),
    write("bf.add", 3, items::add)
        .arguments(&[KEY, ITEM])
        .costs(PER_ITEM)
        .docs(SINCE, "Adds an item to a Bloom filter, creating it if the key does not exist."),
    write("bf.madd", -3, items::madd)
        .arguments(&[KEY, ITEM.multiple()])
        .costs(PER_ITEM)
        .docs(SINCE, "Adds items to a Bloom filter, creating it if the key does not exist."),
    write("bf.insert", -4, items::insert)
        .arguments(&[
            KEY,
            CAPACITY.token("CAPACITY").optional(),
            ERROR_RATE.token("ERROR").optional(),
            EXPANSION,
            Argument::word("nocreate", "NOCREATE").optional(),
            NONSCALING,
            ITEM.token("ITEMS").multiple(),
        ])
        .costs(PER_ITEM)
        .docs(SINCE, "Adds items to a Bloom filter, with the parameters for creating it."),
    read("bf.exists", 3, items::exists)
        .arguments(&[KEY, ITEM])
        .costs(PER_ITEM)
        .docs(SINCE, "Returns whether an item may have been added to a Bloom filter."),
    read("bf.mexists", -3, items::mexists)
        .arguments(&[KEY, ITEM.multiple()])
        .costs(PER_ITEM)
        .docs(SINCE, "Returns for each item whether it may have been added to a Bloom filter."),
    read("bf.card", 2, info::card)
        .docs(SINCE, "Returns the number of items that have changed a Bloom filter."),
    read("bf.info", -2, info::info)
        .arguments(&[
            KEY,
            Argument::one_of(
                "field",
                &[
                    Argument::word("capacity", "CAPACITY"),
                    Argument::word("size", "SIZE"),
                    Argument::word("filters", "FILTERS"),
                    Argument::word("items", "ITEMS"),
                    Argument::word("expansion", "EXPANSION"),
                ],
            )
            .optional(),
        ])
        .docs(SINCE, "Returns the capacity, the size and the other properties of a Bloom filter."),
    read("bf.debug", 2, info::debug).docs(SINCE, "Returns the parameters of each layer of a Bloom filter."),
    read("bf.scandump", 3, chunks::scandump)
        .flags(Flags::READONLY)
        .arguments(&[KEY, ITERATOR])
        .costs("O(N) where N is the size of the chunk.")
        .differs("A chunk has at most 256 KiB instead of 16 MiB.")
        .docs(SINCE, "Returns the next chunk of a Bloom filter, for BF.LOADCHUNK in Kvorum or Redis."),
    write("bf.loadchunk", 4, chunks::loadchunk)
        .key(RW_UPDATE)
        .arguments(&[KEY, ITERATOR, Argument::string("data")])
        .costs("O(N) where N is the size of the chunk.")
        .docs(SINCE, "Stores a chunk that BF.SCANDUMP has returned."),
];

fn not_found() -> Stop {
    ErrorReply::new("ERR not found").into()
}
