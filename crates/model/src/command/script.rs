//! Commands for Lua scripts. This crate has no interpreter, so `View::run_script` runs them.

use super::access::{RO_ACCESS, RW_ACCESS_UPDATE};
use super::help;
use crate::args::Args;
use crate::context::Context;
use crate::error::{ErrorReply, Stop};
use crate::number::parse_i64;
use crate::reply::Reply;
use crate::spec::argument::{Argument, KEY};
use crate::spec::flags::{Categories, Flags, Group};
use crate::spec::keys::KeySpec;
use crate::spec::{Available, CommandSpec, DataFn, Run, SessionCommand};
use crate::view::{ScriptCall, ScriptName};

pub(super) const RUNS: Flags =
    Flags::NOSCRIPT.with(Flags::SKIP_MONITOR).with(Flags::STALE).with(Flags::NO_MANDATORY_KEYS);
pub(super) const READS: Flags = RUNS.with(Flags::READONLY);

pub(super) const UPDATED: &[KeySpec] = &[KeySpec::counted(2, RW_ACCESS_UPDATE)];
pub(super) const READ: &[KeySpec] = &[KeySpec::counted(2, RO_ACCESS)];

const BY_TEXT: &[Argument] = &[Argument::string("script"), NUMKEYS, ANY_KEYS, ANY_ARGS];
const BY_DIGEST: &[Argument] = &[Argument::string("sha1"), NUMKEYS, ANY_KEYS, ANY_ARGS];
pub(super) const NUMKEYS: Argument = Argument::integer("numkeys");
pub(super) const ANY_KEYS: Argument = KEY.optional().multiple();
pub(super) const ANY_ARGS: Argument = Argument::string("arg").optional().multiple();

pub(super) const fn runs(name: &'static str, run: DataFn) -> CommandSpec {
    CommandSpec::new(name, -3, Group::Scripting, Run::Data(run))
        .category(Categories::SCRIPTING)
        .available(Available::No)
        .costs("Depends on the script that is executed.")
}

const fn sub(name: &'static str, arity: i32, run: SessionCommand) -> CommandSpec {
    CommandSpec::new(name, arity, Group::Scripting, Run::Session(run))
        .flags(Flags::NOSCRIPT)
        .category(Categories::SCRIPTING)
}

pub(crate) const SPECS: &[CommandSpec] = &[
    runs("eval", eval)
        .flags(RUNS)
        .key_specs(UPDATED)
        .arguments(BY_TEXT)
        .differs(
            "See [Scripts](scripts.md) for limits and key access. `redis.call` rejects `FLUSHALL`, `SELECT` \
             of another namespace, commands that change the state of the connection, and most commands \
             about the server, such as `SLOWLOG GET`. A command that the user may not run raises `NOPERM`, \
             where Redis has `ERR`.",
        )
        .docs("2.6.0", "Runs a Lua script atomically."),
    runs("evalsha", evalsha)
        .flags(RUNS)
        .key_specs(UPDATED)
        .arguments(BY_DIGEST)
        .docs("2.6.0", "Runs a cached Lua script by its SHA-1 digest."),
    runs("eval_ro", eval_ro)
        .flags(READS)
        .key_specs(READ)
        .arguments(BY_TEXT)
        .docs("7.0.0", "Runs a read-only Lua script."),
    runs("evalsha_ro", evalsha_ro)
        .flags(READS)
        .key_specs(READ)
        .arguments(BY_DIGEST)
        .docs("7.0.0", "Runs a cached read-only Lua script by its SHA-1 digest."),
    CommandSpec::new("script", -2, Group::Scripting, Run::Container)
        .subcommands(SCRIPT)
        .costs("Depends on subcommand.")
        .docs("2.6.0", "A container for commands about scripts."),
];

const SCRIPT: &[CommandSpec] = &[
    sub("script|load", 3, SessionCommand::ScriptLoad)
        .flags(Flags::NOSCRIPT.with(Flags::STALE))
        .arguments(&[Argument::string("script")])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .costs("O(N) with N being the length in bytes of the script body.")
        .docs("2.6.0", "Adds a script to the cache, if it fits, and returns its SHA-1 digest."),
    sub("script|exists", -3, SessionCommand::ScriptExists)
        .arguments(&[Argument::string("sha1").multiple()])
        .tips(&["request_policy:all_shards", "response_policy:agg_logical_and"])
        .costs("O(N) with N being the number of scripts to check.")
        .docs("2.6.0", "Returns for each digest whether its script is cached."),
    sub("script|flush", -2, SessionCommand::ScriptFlush)
        .arguments(&[Argument::one_of(
            "flush-type",
            &[Argument::word("async", "ASYNC"), Argument::word("sync", "SYNC")],
        )
        .since("6.2.0")
        .optional()])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .costs("O(N) with N being the number of scripts in cache")
        .docs("2.6.0", "Clears the script cache."),
    sub("script|kill", 2, SessionCommand::ScriptKill)
        .flags(Flags::NOSCRIPT.with(Flags::ALLOW_BUSY))
        .tips(&["request_policy:all_shards", "response_policy:one_succeeded"])
        .differs(
            "Aborts a long-running script even if it has called write commands, and discards its writes. If \
             this node runs none, each other node aborts its oldest one, except inside `MULTI` or on the \
             `--resp-cluster` listener.",
        )
        .docs("2.6.0", "Aborts a long-running script."),
    CommandSpec::new("script|help", 2, Group::Scripting, Run::Answer(explain))
        .flags(Flags::LOADING.with(Flags::STALE))
        .category(Categories::SCRIPTING)
        .docs("5.0.0", "Lists the subcommands."),
];

fn explain(_args: Args<'_>) -> Result<Reply, ErrorReply> {
    Ok(help::of("script", SCRIPT))
}

fn eval(context: &mut Context<'_, '_>, args: Args<'_>) -> Result<Reply, Stop> {
    run(context, args, ScriptName::Text(args.at(1)), false)
}

fn eval_ro(context: &mut Context<'_, '_>, args: Args<'_>) -> Result<Reply, Stop> {
    run(context, args, ScriptName::Text(args.at(1)), true)
}

fn evalsha(context: &mut Context<'_, '_>, args: Args<'_>) -> Result<Reply, Stop> {
    run(context, args, ScriptName::Digest(args.at(1)), false)
}

fn evalsha_ro(context: &mut Context<'_, '_>, args: Args<'_>) -> Result<Reply, Stop> {
    run(context, args, ScriptName::Digest(args.at(1)), true)
}

/// The internal commands for scripts and functions of users with restricted permissions. Nodes execute these
/// and forward them to each other; clients cannot call them.
///
/// ```text
/// name  rules of the caller  command  script or function  number of keys  keys  arguments
/// ```
static BOUND: [CommandSpec; 2] = [
    runs("|script", run_bound).flags(RUNS).key_specs(&[KeySpec::counted(4, RW_ACCESS_UPDATE)]),
    runs("|script_ro", run_bound_ro).flags(READS).key_specs(&[KeySpec::counted(4, RO_ACCESS)]),
];

/// Returns the internal script command that these words call, if any: one of [`BOUND`], which carry the
/// caller's access rules along with the script.
pub(crate) fn bound(args: Args<'_>) -> Option<&'static CommandSpec> {
    BOUND.iter().find(|spec| spec.name.as_bytes() == args.name() && args.len() >= 5)
}

/// Rewrites a command that runs a script so that it carries the access rules of its caller. Returns `None`
/// for any other command, and for one that already carries rules. The result is the specification and the words of an
/// internal command (one of `BOUND`), whose arguments are the rules and then the original command.
pub fn with_caller_rules<'r>(
    rules: &'r [u8],
    spec: &'static CommandSpec,
    args: Args<'r>,
) -> Option<(&'static CommandSpec, Vec<&'r [u8]>)> {
    if !spec.runs_scripts() || BOUND.iter().any(|bound| bound.name == spec.name) {
        return None;
    }

    let [writes, reads] = &BOUND;
    let bound = if spec.flags.has(Flags::READONLY) { reads } else { writes };

    let mut words = vec![bound.name.as_bytes(), rules, spec.name.as_bytes()];
    words.extend(args.from(1));
    Some((bound, words))
}

fn run_bound(context: &mut Context<'_, '_>, args: Args<'_>) -> Result<Reply, Stop> {
    run_with(context, Args::new(args.from(2)), bound_name(args), false, Some(args.at(1)))
}

fn run_bound_ro(context: &mut Context<'_, '_>, args: Args<'_>) -> Result<Reply, Stop> {
    run_with(context, Args::new(args.from(2)), bound_name(args), true, Some(args.at(1)))
}

/// Returns the words of a command that runs a script, from the text, digest or name of the script on.
pub fn script_words<'r>(args: Args<'r>) -> &'r [&'r [u8]] {
    args.from(if bound(args).is_some() { 3 } else { 1 })
}

fn bound_name(args: Args<'_>) -> ScriptName<'_> {
    script_name(args.at(2), args.at(3))
}

/// Interprets the first argument of a command that runs a script. `command` is its name in lower case.
pub fn script_name<'r>(command: &[u8], argument: &'r [u8]) -> ScriptName<'r> {
    match command {
        b"evalsha" | b"evalsha_ro" => ScriptName::Digest(argument),
        b"fcall" | b"fcall_ro" => ScriptName::Function(argument),
        _ => ScriptName::Text(argument),
    }
}

/// The commands that take the text of a script, each with the one that takes its digest.
const TEXT_AND_DIGEST: [(&str, &str); 2] = [("eval", "evalsha"), ("eval_ro", "evalsha_ro")];

/// If `command` takes the digest of a script, returns the name of the command that takes its text instead.
#[inline]
pub fn script_command_by_text(command: &[u8]) -> Option<&'static str> {
    let found =
        TEXT_AND_DIGEST.iter().find(|(_, by_digest)| command.eq_ignore_ascii_case(by_digest.as_bytes()));
    found.map(|(by_text, _)| *by_text)
}

/// If `command` takes the text of a script, returns the name of the command that takes its digest instead.
pub fn script_command_by_digest(command: &[u8]) -> Option<&'static str> {
    let found = TEXT_AND_DIGEST.iter().find(|(by_text, _)| command.eq_ignore_ascii_case(by_text.as_bytes()));
    found.map(|(_, by_digest)| *by_digest)
}

pub(super) fn run(
    context: &mut Context<'_, '_>,
    args: Args<'_>,
    name: ScriptName<'_>,
    read_only: bool,
) -> Result<Reply, Stop> {
    run_with(context, args, name, read_only, None)
}

/// Runs the script `name` with the keys and arguments in `args`, whose word 2 is the number of keys. `rules` are the
/// caller's access rules, or `None` if it has all permissions.
fn run_with(
    context: &mut Context<'_, '_>,
    args: Args<'_>,
    name: ScriptName<'_>,
    read_only: bool,
    rules: Option<&[u8]>,
) -> Result<Reply, Stop> {
    let count = parse_i64(args.at(2)).ok_or_else(|| match name {
        ScriptName::Function(_) => ErrorReply::new("ERR Bad number of keys provided"),
        _ => ErrorReply::not_an_integer(),
    })?;
    let Ok(count) = usize::try_from(count) else {
        return Err(ErrorReply::new("ERR Number of keys can't be negative").into());
    };

    let Some((keys, args)) = args.from(3).split_at_checked(count) else {
        return Err(ErrorReply::new("ERR Number of keys can't be greater than number of args").into());
    };
    context.run_script(&ScriptCall { name, keys, args, read_only, rules })
}
