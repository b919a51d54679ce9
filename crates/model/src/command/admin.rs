//! Administrative commands: debugging, memory usage, hot keys.

use super::access::RO;
use super::{encoding, help as explain};
use crate::args::Args;
use crate::context::Context;
use crate::error::{ErrorReply, Stop};
use crate::number::parse_i64;
use crate::reply::Reply;
use crate::spec::argument::{Argument, KEY};
use crate::spec::flags::{Categories, Flags, Group};
use crate::spec::keys::KeySpec;
use crate::spec::{AnswerFn, CommandSpec, DataFn, Run, SessionCommand};

const ANY_TIME: Flags = Flags::LOADING.with(Flags::STALE);
const ADMIN: Flags = ANY_TIME.with(Flags::ADMIN).with(Flags::NOSCRIPT);

/// The default number of elements that `MEMORY USAGE` samples, as in Redis.
const SAMPLES_DEFAULT: usize = 5;

/// The estimated overhead of an entry besides its key and value, in bytes.
const ENTRY_OVERHEAD_BYTES: usize = 40;

const SECOND: &[KeySpec] = &[KeySpec::range(2, 2, RO)];

const fn session(name: &'static str, arity: i32, run: SessionCommand) -> CommandSpec {
    CommandSpec::new(name, arity, Group::Server, Run::Session(run)).flags(ADMIN)
}

const fn container(
    name: &'static str,
    subcommands: &'static [CommandSpec],
    since: &'static str,
    summary: &'static str,
) -> CommandSpec {
    CommandSpec::new(name, -2, Group::Server, Run::Container)
        .subcommands(subcommands)
        .costs("Depends on subcommand.")
        .docs(since, summary)
}

const fn of_key(name: &'static str, arity: i32, run: DataFn) -> CommandSpec {
    CommandSpec::new(name, arity, Group::Server, Run::Data(run)).key_specs(SECOND).flags(Flags::READONLY)
}

const fn help(name: &'static str, run: AnswerFn) -> CommandSpec {
    CommandSpec::new(name, 2, Group::Server, Run::Answer(run)).flags(ANY_TIME)
}

pub(crate) const SPECS: &[CommandSpec] = &[
    session("role", 1, SessionCommand::Role)
        .flags(ANY_TIME.with(Flags::FAST).with(Flags::NOSCRIPT))
        .category(Categories::ADMIN.with(Categories::DANGEROUS))
        .differs(
            "Every node reports itself as a master without replicas, except on the `--resp-replica` and \
             `--sentinel` listeners. `kvorum cluster status` shows where the replicas of strong namespaces are.",
        )
        .docs("2.8.12", "Returns the role of the server."),
    session("monitor", 1, SessionCommand::Monitor)
        .differs(
            "Shows the commands that the user may see from this node's authenticated Redis protocol clients, but not administrative commands, `STANDBY \
             READ`, or those called by scripts or sent to the `--sentinel` listener. Commands are truncated to 128 arguments, \
             including the name, of 1,024 bytes each. Passwords are redacted.",
        )
        .docs(
            "1.0.0",
            "Streams the commands that this node's authenticated Redis protocol clients send, except administrative commands, \
             STANDBY READ, commands sent to the Sentinel listener and commands that the user may not see.",
        ),
    container("latency", LATENCY, "2.8.13", "A container for commands about latency."),
    container(
        "hotkeys",
        HOT_KEYS,
        super::SINCE_0_2,
        "A container for commands about the most frequently accessed keys.",
    ),
    container("memory", MEMORY, "4.0.0", "A container for commands about memory."),
    container("module", MODULE, "4.0.0", "A container for commands about modules."),
    container("debug", DEBUG, "1.0.0", "A container for debugging commands.")
        .flags(ADMIN)
        .differs("Only `DEBUG HELP` works unless the server was started with `debug_commands`."),
];

const EVENT: Argument = Argument::string("event");

const LATENCY: &[CommandSpec] = &[
    session("latency|history", 3, SessionCommand::LatencyHistory)
        .arguments(&[EVENT])
        .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
        .docs(
            "2.8.13",
            "Returns the recent samples of an event, each with its time and its latency in milliseconds.",
        ),
    session("latency|latest", 2, SessionCommand::LatencyLatest)
        .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
        .differs(
            "The events are `command` and `fast-command`. Latencies include waits for disk reads and for \
             other nodes.",
        )
        .docs("2.8.13", "Returns the latest sample of each event."),
    session("latency|reset", -2, SessionCommand::LatencyReset)
        .arguments(&[EVENT.optional().multiple()])
        .tips(&["request_policy:all_nodes", "response_policy:agg_sum"])
        .docs("2.8.13", "Clears the samples of events."),
    session("latency|doctor", 2, SessionCommand::LatencyDoctor)
        .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
        .docs("2.8.13", "Returns a readable latency report."),
    session("latency|graph", 3, SessionCommand::LatencyGraph)
        .arguments(&[EVENT])
        .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
        .docs("2.8.13", "Returns a text graph of the samples of an event."),
    session("latency|histogram", -2, SessionCommand::LatencyHistogram)
        .arguments(&[Argument::string("command").optional().multiple()])
        .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
        .costs("O(N) where N is the number of commands.")
        .docs("7.0.0", "Returns cumulative latency histograms of commands, in microseconds."),
    help("latency|help", latency_help).docs("2.8.13", "Lists the subcommands of LATENCY."),
];

const HOT_KEYS: &[CommandSpec] = &[
    session("hotkeys|get", 2, SessionCommand::HotKeysGet)
        .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
        .differs(
            "As in Valkey, but always enabled, and omits keys longer than 1,024 bytes and the undeclared keys of scripts. Each \
             entry also has the sampled `reads`, `writes` and `bytes`, which are halved every 30 seconds, and `error`, the number \
             of further accesses that may have occurred. A node reports the commands that it executes, mostly those of the groups \
             that it leads; `/v1/hotkeys?scope=cluster` queries all nodes.",
        )
        .docs(super::SINCE_0_2, "Returns the most frequently accessed keys of up to 1,024 bytes on this node."),
    session("hotkeys|reset", 2, SessionCommand::HotKeysReset)
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .docs(super::SINCE_0_2, "Resets the access counts of keys."),
    help("hotkeys|help", hot_keys_help).docs(super::SINCE_0_2, "Lists the subcommands of HOTKEYS."),
];

const MEMORY: &[CommandSpec] = &[
    of_key("memory|usage", -3, usage)
        .arguments(&[KEY, Argument::integer("count").token("SAMPLES").optional()])
        .differs(
            "Counts the key, the value and 40 bytes, before compression. A large collection adds about 60 \
             bytes per element, and its size is extrapolated from its first `SAMPLES` elements (default 5; \
             0 reads all). So is the size of a large string written with `SETBIT` or `SETRANGE`; use `SAMPLES 0` to exclude its gaps.",
        )
        .costs("O(N) where N is the number of samples.")
        .docs("4.0.0", "Estimates the size of a key and its value in bytes."),
    session("memory|stats", 2, SessionCommand::MemoryStats)
        .flags(Flags::NONE)
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .docs("4.0.0", "Returns a breakdown of the server's memory use."),
    session("memory|doctor", 2, SessionCommand::MemoryDoctor)
        .flags(Flags::NONE)
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .docs("4.0.0", "Returns a readable report on memory problems."),
    session("memory|purge", 2, SessionCommand::MemoryPurge)
        .flags(Flags::NONE)
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .differs("Does nothing, as in Redis without jemalloc: the allocator releases memory automatically.")
        .docs("4.0.0", "Has no effect, and exists for compatibility with Redis."),
    session("memory|malloc-stats", 2, SessionCommand::MemoryMallocStats)
        .flags(Flags::NONE)
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .differs("Returns no statistics, as in Redis without jemalloc.")
        .docs("4.0.0", "Replies that the allocator's statistics are not supported."),
    help("memory|help", memory_help).docs("4.0.0", "Lists the subcommands of MEMORY."),
];

const MODULE: &[CommandSpec] = &[
    CommandSpec::new("module|list", 2, Group::Server, Run::Answer(|_| Ok(module_list())))
        .flags(Flags::ADMIN.with(Flags::NOSCRIPT))
        .tips(&["nondeterministic_output_order"])
        .differs("Lists `ReJSON`, `bf` and `search`, whose commands are built in, because clients look for them. Modules cannot be loaded.")
        .docs("4.0.0", "Lists the Redis modules whose commands are built in."),
    help("module|help", module_help).docs("5.0.0", "Lists the subcommands of MODULE."),
];

/// The names of Redis' modules whose commands are built in.
pub const MODULES: [&str; 3] = ["ReJSON", "bf", "search"];

/// Release 8.8.0 of those modules, whose behaviour the commands follow.
pub const MODULE_VERSION: i64 = 80_800;

const DEBUG: &[CommandSpec] = &[
    session("debug|sleep", 3, SessionCommand::DebugSleep)
        .arguments(&[Argument::new("seconds", crate::spec::argument::ArgumentKind::Double)])
        .differs("Blocks only the calling connection, for at most a minute.")
        .docs("1.0.0", "Sleeps for a number of seconds, at most 60."),
    of_key("debug|object", 3, describe)
        .flags(Flags::READONLY.with(Flags::ADMIN).with(Flags::NOSCRIPT))
        .arguments(&[KEY])
        .docs("1.0.0", "Describes a value."),
    help("debug|help", debug_help).docs("1.0.0", "Lists the subcommands of DEBUG."),
];

/// Implements `MEMORY USAGE`. The size of an expanded collection is extrapolated from its first `SAMPLES` elements.
fn usage<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let samples = match args.from(3) {
        [] => SAMPLES_DEFAULT,
        [word, count] if word.eq_ignore_ascii_case(b"SAMPLES") => {
            let count = parse_i64(count).ok_or_else(ErrorReply::not_an_integer)?;
            usize::try_from(count).map_err(|_| ErrorReply::syntax())?
        }
        _ => return Err(ErrorReply::syntax().into()),
    };

    let key = args.at(2);
    let Some(record) = context.record(key)? else { return Ok(Reply::Nil) };

    let entry_bytes = key.len() + record.value.len() + ENTRY_OVERHEAD_BYTES;
    // A large collection stores each element in an entry of its own. For other values, the count is 0.
    let (count, mean_bytes) = context.sampled(key, &record, samples)?;
    let element_bytes = count.saturating_mul(mean_bytes + ENTRY_OVERHEAD_BYTES);
    Ok(Reply::count(entry_bytes.saturating_add(element_bytes)))
}

/// Implements `DEBUG OBJECT`.
fn describe<'r>(context: &mut Context<'_, 'r>, args: Args<'r>) -> Result<Reply, Stop> {
    let Some(record) = context.record(args.at(2))? else {
        return Err(ErrorReply::new("ERR no such key").into());
    };

    let bytes = record.value.len();
    let version = record.version;
    let name = encoding::name_of(context, args.at(2), record)?;
    let text = format!("Value refcount:1 encoding:{name} serializedlength:{bytes} version:{version}");
    Ok(Reply::Simple(text.into()))
}

fn latency_help(_args: Args<'_>) -> Result<Reply, ErrorReply> {
    Ok(explain::of("latency", LATENCY))
}

fn hot_keys_help(_args: Args<'_>) -> Result<Reply, ErrorReply> {
    Ok(explain::of("hotkeys", HOT_KEYS))
}

fn memory_help(_args: Args<'_>) -> Result<Reply, ErrorReply> {
    Ok(explain::of("memory", MEMORY))
}

/// Returns the modules of Redis whose commands Kvorum has, as `MODULE LIST` and `HELLO` report them.
pub fn module_list() -> Reply {
    let describe = |name: &'static str| {
        Reply::Map(vec![
            (Reply::text("name"), Reply::text(name)),
            (Reply::text("ver"), Reply::Integer(MODULE_VERSION)),
            (Reply::text("path"), Reply::text("")),
            (Reply::text("args"), Reply::Array(Vec::new())),
        ])
    };
    Reply::Array(MODULES.map(describe).into())
}

fn module_help(_args: Args<'_>) -> Result<Reply, ErrorReply> {
    Ok(explain::of("module", MODULE))
}

fn debug_help(_args: Args<'_>) -> Result<Reply, ErrorReply> {
    Ok(explain::of("debug", DEBUG))
}
