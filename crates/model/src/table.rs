//! The table of all commands, and lookup by name.

use crate::args::Args;
use crate::command;
use crate::error::ErrorReply;
use crate::spec::{CommandSpec, Run};

const GROUPS: &[&[CommandSpec]] = &[
    command::string::SPECS,
    command::counter::SPECS,
    command::part::SPECS,
    command::many::SPECS,
    command::msetex::SPECS,
    command::compare::SPECS,
    command::lcs::SPECS,
    command::bit::SPECS,
    command::bitop::SPECS,
    command::bitfield::SPECS,
    command::hyperloglog::SPECS,
    command::hash::SPECS,
    command::list::SPECS,
    command::list::blocking::SPECS,
    command::set::SPECS,
    command::sorted_set::add::SPECS,
    command::sorted_set::members::SPECS,
    command::sorted_set::range::SPECS,
    command::sorted_set::part::SPECS,
    command::sorted_set::pop::SPECS,
    command::sorted_set::sample::SPECS,
    command::sorted_set::combine::SPECS,
    command::stream::SPECS,
    command::geo::member::SPECS,
    command::geo::search::SPECS,
    command::json::SPECS,
    command::bloom::SPECS,
    command::search::SPECS,
    command::expiry::SPECS,
    command::generic::SPECS,
    command::rename::SPECS,
    command::object::SPECS,
    command::dump::SPECS,
    command::sort::SPECS,
    command::keyspace::SPECS,
    command::connection::SPECS,
    command::server::SPECS,
    command::admin::SPECS,
    command::acl::SPECS,
    command::transaction::SPECS,
    command::script::SPECS,
    command::pubsub::SPECS,
    command::function::SPECS,
    command::namespace::SPECS,
    command::history::SPECS,
    command::standby::SPECS,
    command::cluster::SPECS,
    command::nodes::SPECS,
];

const fn count() -> usize {
    let mut sum = 0;
    let mut group = 0;
    while group < GROUPS.len() {
        sum += GROUPS[group].len();
        group += 1;
    }
    sum
}

/// Concatenates the commands of all groups into one array, at compile time.
const fn flatten() -> [CommandSpec; count()] {
    let mut all = [GROUPS[0][0]; count()];
    let mut group = 0;
    let mut filled = 0;

    while group < GROUPS.len() {
        let mut position = 0;
        while position < GROUPS[group].len() {
            all[filled] = GROUPS[group][position];
            filled += 1;
            position += 1;
        }
        group += 1;
    }

    all
}

static TABLE: [CommandSpec; count()] = flatten();

/// The number of slots in the name index: a power of two and at least twice the number of commands, so that
/// collisions are rare.
const INDEX_SLOTS: usize = 1_024;
const _: () = assert!(INDEX_SLOTS >= 2 * count() && count() < EMPTY as usize);
const EMPTY: u16 = u16::MAX;

/// A hash table from command names to indexes in `TABLE`, with linear probing. Built at compile time.
static INDEX: [u16; INDEX_SLOTS] = index();

/// The [`ending`] of each name in `TABLE`.
static ENDINGS: [u64; count()] = endings();

/// Returns the last eight bytes of a name in lower case. They are the whole name of most commands.
#[inline]
const fn ending(name: &[u8]) -> u64 {
    const ONES: u64 = u64::from_ne_bytes([1; 8]);
    const HIGH_BITS: u64 = ONES << 7;

    // Earlier bytes are shifted out at the top.
    let mut word = 0;
    let mut position = 0;
    while position < name.len() {
        word = word << 8 | name[position] as u64;
        position += 1;
    }

    // These additions set the high bit of each byte from `A` on, and of each byte after `Z`.
    let low_bits = word & !HIGH_BITS;
    let from_first = low_bits + ONES * (0x80 - b'A' as u64);
    let after_last = low_bits + ONES * (0x7f - b'Z' as u64);
    let capitals = from_first & !after_last & !word & HIGH_BITS;
    // Shifted by two, the high bit becomes 0x20, which turns a capital into lower case.
    word | capitals >> 2
}

const fn endings() -> [u64; count()] {
    let table = flatten();
    let mut endings = [0; count()];
    let mut place = 0;
    while place < table.len() {
        endings[place] = ending(table[place].name.as_bytes());
        place += 1;
    }
    endings
}

/// Returns the slot at which the search for a name begins, by Fibonacci hashing.
const fn first_slot(ending: u64) -> usize {
    (ending.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - INDEX_SLOTS.ilog2())) as usize
}

/// Builds the hash table from command names to their indexes in the command table, with linear probing.
const fn index() -> [u16; INDEX_SLOTS] {
    let table = flatten();
    let mut index = [EMPTY; INDEX_SLOTS];
    let mut place = 0;

    while place < table.len() {
        let mut slot = first_slot(ending(table[place].name.as_bytes()));
        while index[slot] != EMPTY {
            slot = (slot + 1) % INDEX_SLOTS;
        }
        index[slot] = place as u16;
        place += 1;
    }
    index
}

/// All commands. Containers hold their subcommands.
pub fn table() -> &'static [CommandSpec] {
    &TABLE
}

/// An upper bound for the length of the names in the table. Longer names are rejected without a lookup.
const NAME_BYTES_MAX: usize = 32;

/// Looks up a command by name, ignoring case. Does not allocate.
pub fn lookup(name: &[u8]) -> Option<&'static CommandSpec> {
    TABLE.get(place(name)?)
}

/// Returns the index in the [`table`] of the command with this name, ignoring case. It probes a hash table that is
/// keyed by the last eight bytes of each name in lower case (its ending).
pub fn place(name: &[u8]) -> Option<usize> {
    if name.len() > NAME_BYTES_MAX {
        return None;
    }

    let ending = ending(name);
    let mut slot = first_slot(ending);
    loop {
        // The search ends at an empty slot, whose marker is beyond the end of `ENDINGS`.
        let place = usize::from(*INDEX.get(slot)?);
        if *ENDINGS.get(place)? == ending {
            let candidate = TABLE[place].name.as_bytes();
            // Equal endings mean that the last eight bytes match, so only those before them are compared.
            let start = ..name.len().saturating_sub(size_of::<u64>());
            if candidate.len() == name.len() && candidate[start].eq_ignore_ascii_case(&name[start]) {
                return Some(place);
            }
        }
        slot = (slot + 1) % INDEX_SLOTS;
    }
}

/// Resolves `args` to a command or subcommand and checks the arity. On failure, returns the same error as
/// Redis.
pub fn resolve(args: Args<'_>) -> Result<&'static CommandSpec, ErrorReply> {
    let spec = lookup(args.name()).ok_or_else(|| unknown_command(args))?;
    if !matches!(spec.run, Run::Container) && spec.subcommands.is_empty() {
        return if spec.takes(args.len()) { Ok(spec) } else { Err(ErrorReply::wrong_arity(spec.name)) };
    }

    // Some commands with subcommands are also valid without one, but a mere container is not.
    let Some(word) = args.get(1) else {
        let is_valid_alone = !matches!(spec.run, Run::Container) && spec.takes(args.len());
        return if is_valid_alone { Ok(spec) } else { Err(ErrorReply::wrong_arity(spec.name)) };
    };

    let sub = subcommand(spec, word).ok_or_else(|| unknown_subcommand(spec, word))?;
    if sub.takes(args.len()) { Ok(sub) } else { Err(ErrorReply::wrong_arity(sub.name)) }
}

/// Like [`resolve`], for commands forwarded by other nodes: also accepts the commands that are internal to
/// the cluster.
pub fn resolve_forwarded(args: Args<'_>) -> Result<&'static CommandSpec, ErrorReply> {
    // A standby sends these by the thousand, and `resolve` would format an error for each.
    if let Some(spec) = command::replicate::find(args) {
        return Ok(spec);
    }
    let internal = [command::block::find, command::script::bound, command::evict::find];
    resolve(args).or_else(|error| internal.iter().find_map(|find| find(args)).ok_or(error))
}

/// Looks up a command or subcommand by its full name (`config|get`), ignoring case.
pub fn find(name: &[u8]) -> Option<&'static CommandSpec> {
    match name.iter().position(|byte| *byte == b'|') {
        None => lookup(name),
        Some(bar) => subcommand(lookup(name.get(..bar)?)?, name.get(bar + 1..)?),
    }
}

/// Looks up the subcommand `word` of a container, ignoring case.
pub(crate) fn subcommand(spec: &CommandSpec, word: &[u8]) -> Option<&'static CommandSpec> {
    spec.subcommands.iter().find(|sub| {
        let short_name = sub.name.split_once('|').map_or(sub.name, |(_, short_name)| short_name);
        short_name.as_bytes().eq_ignore_ascii_case(word)
    })
}

/// The maximum number of bytes of names and arguments that an error message quotes.
const QUOTED_BYTES_MAX: usize = 128;

fn truncated_text(word: &[u8], bytes_max: usize) -> String {
    String::from_utf8_lossy(word.get(..bytes_max).unwrap_or(word)).into_owned()
}

/// Returns Redis' error for an unknown command, which quotes its name and about `QUOTED_BYTES_MAX` bytes of its
/// arguments. `SWAPDB`, which Kvorum leaves out on purpose, gets an explanation instead.
fn unknown_command(args: Args<'_>) -> ErrorReply {
    let mut list = String::new();
    for word in args.from(1) {
        if list.len() >= QUOTED_BYTES_MAX {
            break;
        }
        list.push('\'');
        list.push_str(&truncated_text(word, QUOTED_BYTES_MAX - (list.len() - 1)));
        list.push_str("' ");
    }

    let name = truncated_text(args.name(), QUOTED_BYTES_MAX);
    if name.eq_ignore_ascii_case("swapdb") {
        return ErrorReply::new(
            "ERR SWAPDB is not supported: nodes learn the names of databases at different moments, so two of them cannot \
             be swapped atomically",
        );
    }

    ErrorReply::new(format!("ERR unknown command '{name}', with args beginning with: {list}"))
}

fn unknown_subcommand(spec: &CommandSpec, word: &[u8]) -> ErrorReply {
    let word = truncated_text(word, QUOTED_BYTES_MAX);
    let container = spec.name.to_ascii_uppercase();
    ErrorReply::new(format!("ERR unknown subcommand '{word}'. Try {container} HELP."))
}
