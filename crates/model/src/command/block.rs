//! The internal commands that stand for a small `MULTI` block, so that it can share a call and a log entry with the
//! commands around it. Nodes execute these and forward them to each other; clients cannot call them.
//!
//! ```text
//! name  number of keys  keys  then for each command: number of words  words
//! ```

use super::access::RW_ACCESS_UPDATE;
use crate::args::Args;
use crate::context::Context;
use crate::error::{ErrorReply, Stop};
use crate::reply::Reply;
use crate::spec::flags::{Flags, Group};
use crate::spec::keys::KeySpec;
use crate::spec::{Available, CommandSpec, DataFn, Run};
use std::sync::LazyLock;

/// The maximum number of words of the commands in a block, and their maximum size.
const BLOCK_WORDS_MAX: usize = 256;
const BLOCK_BYTES_MAX: usize = 64 << 10;

/// The decimal forms of the numbers in a block.
static NUMBERS: LazyLock<Vec<String>> =
    LazyLock::new(|| (0..=BLOCK_WORDS_MAX).map(|number| number.to_string()).collect());

const KEYS: &[KeySpec] = &[KeySpec::counted(1, RW_ACCESS_UPDATE)];

const fn spec(name: &'static str, flags: Flags) -> CommandSpec {
    CommandSpec::new(name, -5, Group::Transactions, Run::Data(not_alone))
        .key_specs(KEYS)
        .flags(flags.with(Flags::KEEPS_IDLE))
        .available(Available::No)
}

/// The total size of replies after which the rest of a block of pops is left out. Unlike a `MULTI` block, such a
/// block need not run as a whole.
const POPS_REPLY_BYTES_MAX: u64 = 64 << 10;

/// The commands for `MULTI` blocks and for blocks of pops. Each kind has variants that tell whether the block
/// writes, and whether it can need more space.
static SPECS: [CommandSpec; 5] = [
    spec("|block", Flags::WRITE.with(Flags::DENYOOM)),
    spec("|block_no_growth", Flags::WRITE),
    spec("|block_read_only", Flags::READONLY),
    spec("|pops", Flags::WRITE.with(Flags::DENYOOM)),
    spec("|pops_no_growth", Flags::WRITE),
];

/// The executor of a node evaluates the commands of a block one by one instead of calling this.
fn not_alone(_context: &mut Context<'_, '_>, _args: Args<'_>) -> Result<Reply, Stop> {
    Err(ErrorReply::new("ERR a transaction cannot be evaluated here").into())
}

/// Returns the block command that these words call, if any.
pub(crate) fn find(args: Args<'_>) -> Option<&'static CommandSpec> {
    SPECS.iter().find(|spec| spec.name.as_bytes() == args.name() && spec.takes(args.len()))
}

/// Returns the function of a command if it may be part of a block (a small `MULTI` transaction that is sent as one
/// internal command). It must name all keys that it uses, and must not depend on its version, which it shares with
/// others.
pub(super) fn function_in_block(spec: &CommandSpec, args: Args<'_>) -> Option<DataFn> {
    let Run::Data(run) = spec.run else { return None };
    let is_plain = !spec.runs_scripts()
        && !spec.is_block()
        && !spec.makes_keys(args)
        && !spec.reads_access_count
        && !(spec.uses_version)(args)
        && spec.keys_of(args).next().is_some();
    is_plain.then_some(run)
}

/// Returns whether the commands of a transaction can be sent as a block.
pub fn can_be_block<'r>(commands: impl Iterator<Item = (&'static CommandSpec, Args<'r>)>) -> bool {
    let mut words = 0;
    let mut bytes = 0;
    for (spec, args) in commands {
        words += args.len();
        bytes += args.words().iter().map(|word| word.len()).sum::<usize>();
        if words > BLOCK_WORDS_MAX || bytes > BLOCK_BYTES_MAX || function_in_block(spec, args).is_none() {
            return false;
        }
    }

    words > 0
}

/// Returns the command that stands for `commands`, which must pass [`can_be_block`]. It is an internal command for a
/// whole small transaction. Its words are its name, the number of keys, the keys, and then for each command its number
/// of words and the words.
pub fn as_block<'r>(
    commands: &(impl Iterator<Item = (&'static CommandSpec, Args<'r>)> + Clone),
) -> (&'static CommandSpec, Vec<&'r [u8]>) {
    let number = |number: usize| NUMBERS.get(number).map_or(&b""[..], String::as_bytes);
    // The variant of the block command tells whether any of its commands can need more space, or writes.
    let [growing, writing, reading, ..] = &SPECS;
    let needs_space = commands.clone().any(|(spec, _)| spec.needs_space());
    let writes = commands.clone().any(|(spec, _)| spec.is_write());
    let spec = match (needs_space, writes) {
        (true, _) => growing,
        (false, true) => writing,
        (false, false) => reading,
    };

    let keys = || commands.clone().flat_map(|(spec, args)| spec.keys_of(args));
    let mut words = vec![spec.name.as_bytes(), number(keys().count())];
    words.extend(keys());

    for (_, args) in commands.clone() {
        words.push(number(args.len()));
        words.extend(args.words());
    }
    (spec, words)
}

/// Returns the command that stands for `count` executions of a pop, which must pass [`can_be_block`]. Unlike other
/// blocks, it may [end early](ends_block) and then has fewer replies.
pub fn as_block_of_pops<'r>(
    pop: (&'static CommandSpec, Args<'r>),
    count: usize,
) -> (&'static CommandSpec, Vec<&'r [u8]>) {
    let [.., growing, writing] = &SPECS;
    let (pop_spec, _) = pop;
    let spec = if pop_spec.needs_space() { growing } else { writing };
    let (_, mut words) = as_block(&std::iter::repeat_n(pop, count));
    words.splice(..1, [spec.name.as_bytes()]);
    (spec, words)
}

/// Returns whether the remaining commands of a block are left out, after replies of `reply_bytes`.
pub fn ends_block(block: &CommandSpec, reply_bytes: u64) -> bool {
    reply_bytes >= POPS_REPLY_BYTES_MAX && block.name.starts_with("|pops")
}
