//! The commands on JSON documents, with the replies of Redis 8.8.

mod document;
mod get;
mod inspect;
mod replies;
mod set;
mod update;

use super::access::{RO_ACCESS, RW_ACCESS_DELETE, RW_ACCESS_UPDATE};
use super::help;
use crate::args::Args;
use crate::error::ErrorReply;
use crate::event::{Event, EventClasses, KeyChange};
use crate::reply::Reply;
use crate::spec::argument::{Argument, KEY, KEYS};
use crate::spec::flags::{Categories, Flags, Group};
use crate::spec::keys::KeySpec;
use crate::spec::{Available, CommandSpec, DataFn, Run};

const SINCE: &str = "8.0.0";
const WHOLE_DOCUMENT: &str = "O(N) where N is the size of the document.";

const PATH: Argument = Argument::string("path");
const JSON: Argument = Argument::string("json");
const KEY_AND_PATH: &[Argument] = &[KEY, PATH.optional()];
const KEY_PATH_NUMBER: &[Argument] = &[KEY, PATH, Argument::string("number")];

const fn spec(name: &'static str, arity: i32, run: DataFn) -> CommandSpec {
    CommandSpec::new(name, arity, Group::Json, Run::Data(run))
        .category(Categories::JSON)
        .available(Available::No)
        .costs(WHOLE_DOCUMENT)
}

const fn read(name: &'static str, arity: i32, run: DataFn) -> CommandSpec {
    spec(name, arity, run).key(RO_ACCESS).flags(Flags::READONLY).arguments(KEY_AND_PATH)
}

/// Every write also needs the permission to read its key, because its reply shows what a filter has selected.
const fn write(name: &'static str, arity: i32, run: DataFn) -> CommandSpec {
    spec(name, arity, run).key(RW_ACCESS_UPDATE).flags(Flags::WRITE.with(Flags::DENYOOM)).events(named_event)
}

const fn removal(name: &'static str, arity: i32, run: DataFn) -> CommandSpec {
    write(name, arity, run).key(RW_ACCESS_DELETE).flags(Flags::WRITE).arguments(KEY_AND_PATH)
}

fn named_event(change: &KeyChange<'_>) -> Vec<Event> {
    vec![(EventClasses::MODULE, change.command)]
}

pub(crate) const SPECS: &[CommandSpec] = &[
    write("json.set", -4, set::set)
        .arguments(&[
            KEY,
            PATH,
            JSON,
            Argument::one_of("condition", &[Argument::word("nx", "NX"), Argument::word("xx", "XX")]).optional(),
            Argument::one_of(
                "float-type",
                &[
                    Argument::word("bf16", "BF16"),
                    Argument::word("fp16", "FP16"),
                    Argument::word("fp32", "FP32"),
                    Argument::word("fp64", "FP64"),
                ],
            )
            .token("FPHA")
            .optional(),
        ])
        .differs("`FPHA` rounds arrays of numbers but saves no space, and they are returned with all their digits. `FORMAT BSON` is refused.")
        .docs(SINCE, "Replaces the values at a path, or adds a member or a document."),
    write("json.mset", -4, set::mset)
        .keys(-1, 3, RW_ACCESS_UPDATE)
        .arguments(&[Argument::block("data", &[KEY, PATH, JSON]).multiple()])
        .differs("If a key is repeated, each change sees the earlier ones.")
        .docs(SINCE, "Sets values in several documents in one atomic write. In an existing document, it skips a member whose \
                      parent object does not exist."),
    write("json.merge", -4, set::merge)
        .arguments(&[KEY, PATH, JSON, Argument::one_of("format", &[Argument::word("json", "JSON")]).token("FORMAT").optional()])
        .docs(SINCE, "Applies a merge patch (RFC 7396) to the values at a path, or adds it unchanged as a member or a document."),
    removal("json.del", -2, set::del)
        .differs("The remaining members of an object keep their order.")
        .docs(SINCE, "Removes the values at a path, and the key if its root is removed or becomes empty."),
    removal("json.forget", -2, set::del)
        .events(|_| vec![(EventClasses::MODULE, "json.del")])
        .docs(SINCE, "Another name for JSON.DEL."),
    removal("json.clear", -2, set::clear).docs(SINCE, "Empties the arrays and objects at a path, and sets the numbers to 0."),
    read("json.get", -2, get::get)
        .arguments(&[
            KEY,
            Argument::string("indent").token("INDENT").optional(),
            Argument::string("newline").token("NEWLINE").optional(),
            Argument::string("space").token("SPACE").optional(),
            Argument::one_of("format", &[Argument::word("string", "STRING"), EXPAND1, EXPAND]).token("FORMAT").optional(),
            PATH.optional().multiple(),
        ])
        .differs("`FORMAT` is also accepted with RESP2, here and in `JSON.ARRPOP`.")
        .docs(SINCE, "Returns the values at one or more paths, by default as JSON text."),
    read("json.mget", -3, get::mget)
        .keys(-2, 1, RO_ACCESS)
        .arguments(&[KEYS, PATH])
        .docs(SINCE, "Returns the values at a path in several documents."),
    read("json.type", -2, inspect::type_of).docs(SINCE, "Returns the types of the values at a path."),
    read("json.resp", -2, inspect::resp).docs(SINCE, "Returns the values at a path as RESP types, with arrays and objects as nested arrays."),
    read("json.strlen", -2, inspect::strlen).docs(SINCE, "Returns the lengths of the strings at a path, in bytes."),
    read("json.arrlen", -2, inspect::arrlen).docs(SINCE, "Returns the lengths of the arrays at a path."),
    read("json.objlen", -2, inspect::objlen).docs(SINCE, "Returns the numbers of members of the objects at a path."),
    read("json.objkeys", -2, inspect::objkeys).docs(SINCE, "Returns the names of the members of the objects at a path."),
    read("json.arrindex", -4, inspect::arrindex)
        .arguments(&[
            KEY,
            PATH,
            JSON,
            Argument::block("range", &[Argument::integer("start"), Argument::integer("stop").optional()]).optional(),
        ])
        .docs(SINCE, "Returns the first index of a value in each array at a path."),
    write("json.numincrby", 4, update::numincrby)
        .arguments(KEY_PATH_NUMBER)
        .differs("A legacy path without a number is an error with RESP3 too, here and in `JSON.NUMMULTBY` and `JSON.NUMPOWBY`.")
        .docs(SINCE, "Adds to the numbers at a path."),
    write("json.nummultby", 4, update::nummultby).arguments(KEY_PATH_NUMBER).docs(SINCE, "Multiplies the numbers at a path."),
    write("json.numpowby", 4, update::numpowby)
        .arguments(KEY_PATH_NUMBER)
        .docs(SINCE, "Raises the numbers at a path to a power. For a signed 64-bit integer, a negative exponent must be a float."),
    write("json.toggle", 3, update::toggle).arguments(&[KEY, PATH]).docs(SINCE, "Negates the booleans at a path."),
    write("json.strappend", -3, update::strappend)
        .arguments(&[KEY, PATH.optional(), Argument::string("json-string")])
        .docs(SINCE, "Appends to the strings at a path."),
    write("json.arrappend", -4, update::arrappend)
        .arguments(&[KEY, PATH, JSON.multiple()])
        .docs(SINCE, "Appends values to the arrays at a path."),
    write("json.arrinsert", -5, update::arrinsert)
        .arguments(&[KEY, PATH, Argument::integer("index"), JSON.multiple()])
        .docs(SINCE, "Inserts values into the arrays at a path."),
    removal("json.arrpop", -2, update::arrpop)
        .flags(Flags::WRITE)
        .arguments(&[
            KEY,
            Argument::one_of("format", &[Argument::word("strings", "STRINGS"), EXPAND1, EXPAND]).token("FORMAT").optional(),
            Argument::block("place", &[PATH, Argument::integer("index").optional()]).optional(),
        ])
        .docs(SINCE, "Removes and returns an element of each array at a path."),
    removal("json.arrtrim", 5, update::arrtrim)
        .arguments(&[KEY, PATH, Argument::integer("start"), Argument::integer("stop")])
        .docs(SINCE, "Keeps only a range of each array at a path."),
    CommandSpec::new("json.debug", -2, Group::Json, Run::Container)
        .subcommands(DEBUG)
        .costs("Depends on subcommand.")
        .docs(SINCE, "A container for commands that show how documents are stored."),
];

const EXPAND1: Argument = Argument::word("expand1", "EXPAND1");
const EXPAND: Argument = Argument::word("expand", "EXPAND");

const DEBUG: &[CommandSpec] = &[
    spec("json.debug|memory", -3, inspect::memory)
        .key_specs(&[KeySpec::range(2, 2, RO_ACCESS)])
        .flags(Flags::READONLY)
        .arguments(KEY_AND_PATH)
        .differs("Returns the length of the stored text.")
        .docs(SINCE, "Returns the sizes of the values at a path, in bytes."),
    CommandSpec::new("json.debug|help", 2, Group::Json, Run::Answer(debug_help))
        .docs(SINCE, "Lists the subcommands of JSON.DEBUG."),
];

fn debug_help(_args: Args<'_>) -> Result<Reply, ErrorReply> {
    Ok(help::of("json.debug", DEBUG))
}

/// Returns the index of an element among `length`, or of the nearest one if there is none. Negative indexes count from
/// the end.
fn nearest_index(index: i64, length: usize) -> usize {
    let distance = usize::try_from(index.unsigned_abs()).unwrap_or(usize::MAX);
    if index < 0 { length.saturating_sub(distance) } else { distance.min(length.saturating_sub(1)) }
}
