//! `FUNCTION` and `FCALL`. Functions are Lua scripts that libraries register under a name. `View::run_script`
//! runs them, and the server manages the libraries.

use super::help;
use super::script::{ANY_ARGS, ANY_KEYS, NUMKEYS, READ, READS, RUNS, UPDATED, run, runs};
use crate::args::Args;
use crate::context::Context;
use crate::error::{ErrorReply, Stop};
use crate::reply::Reply;
use crate::spec::argument::Argument;
use crate::spec::flags::{Categories, Flags, Group};
use crate::spec::{CommandSpec, Run, SessionCommand};
use crate::view::ScriptName;

const BY_NAME: &[Argument] = &[Argument::string("function"), NUMKEYS, ANY_KEYS, ANY_ARGS];

pub(crate) const SPECS: &[CommandSpec] = &[
    runs("fcall", fcall)
        .flags(RUNS)
        .key_specs(UPDATED)
        .arguments(BY_NAME)
        .costs("Depends on the function that is executed.")
        .differs(
            "Has the limits and key rules of `EVAL`. Each thread has its own copy of a library's variables, \
             which may be reset at any time.",
        )
        .docs("7.0.0", "Runs a function atomically."),
    runs("fcall_ro", fcall_ro)
        .flags(READS)
        .key_specs(READ)
        .arguments(BY_NAME)
        .costs("Depends on the function that is executed.")
        .docs("7.0.0", "Runs a read-only function."),
    CommandSpec::new("function", -2, Group::Scripting, Run::Container)
        .subcommands(FUNCTION)
        .costs("Depends on subcommand.")
        .docs("7.0.0", "A container for commands about functions."),
];

const CHANGES: Flags = Flags::NOSCRIPT.with(Flags::WRITE);
const ALL: &[&str] = &["request_policy:all_shards", "response_policy:all_succeeded"];

const fn sub(name: &'static str, arity: i32, run: SessionCommand) -> CommandSpec {
    CommandSpec::new(name, arity, Group::Scripting, Run::Session(run))
        .flags(Flags::NOSCRIPT)
        .category(Categories::SCRIPTING)
}

const FUNCTION: &[CommandSpec] = &[
    sub("function|load", -3, SessionCommand::FunctionLoad)
        .flags(CHANGES.with(Flags::DENYOOM))
        .arguments(&[Argument::word("replace", "REPLACE").optional(), Argument::string("function-code")])
        .tips(ALL)
        .costs("O(N) with N being the length in bytes of the library.")
        .differs(
            "Stores the library durably and distributes it to all nodes of a cluster. All libraries together \
             are limited to 1 MiB.",
        )
        .docs("7.0.0", "Loads a library of functions and returns its name."),
    sub("function|delete", 3, SessionCommand::FunctionDelete)
        .flags(CHANGES)
        .arguments(&[Argument::string("library-name")])
        .tips(ALL)
        .docs("7.0.0", "Deletes a library with its functions."),
    sub("function|flush", -2, SessionCommand::FunctionFlush)
        .flags(CHANGES)
        .arguments(&[Argument::one_of(
            "flush-type",
            &[Argument::word("async", "ASYNC"), Argument::word("sync", "SYNC")],
        )
        .optional()])
        .tips(ALL)
        .costs("O(N) where N is the number of functions.")
        .docs("7.0.0", "Deletes all libraries."),
    sub("function|list", -2, SessionCommand::FunctionList)
        .arguments(&[
            Argument::string("library-name-pattern").token("LIBRARYNAME").optional(),
            Argument::word("withcode", "WITHCODE").optional(),
        ])
        .tips(&["nondeterministic_output_order"])
        .costs("O(N) where N is the number of functions.")
        .docs("7.0.0", "Lists the libraries with their functions."),
    sub("function|dump", 2, SessionCommand::FunctionDump)
        .costs("O(N) where N is the number of functions.")
        .docs("7.0.0", "Returns all libraries in the format of Redis 7.0, for FUNCTION RESTORE."),
    sub("function|restore", -3, SessionCommand::FunctionRestore)
        .flags(CHANGES.with(Flags::DENYOOM))
        .arguments(&[
            Argument::string("serialized-value"),
            Argument::one_of(
                "policy",
                &[
                    Argument::word("flush", "FLUSH"),
                    Argument::word("append", "APPEND"),
                    Argument::word("replace", "REPLACE"),
                ],
            )
            .optional(),
        ])
        .tips(ALL)
        .costs("O(N) where N is the number of functions.")
        .docs("7.0.0", "Atomically loads the libraries that FUNCTION DUMP returned."),
    sub("function|stats", 2, SessionCommand::FunctionStats)
        .flags(Flags::NOSCRIPT.with(Flags::ALLOW_BUSY))
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .differs("Reports only this node's oldest long-running function.")
        .docs(
            "7.0.0",
            "Returns the numbers of libraries and functions, and may name a long-running function.",
        ),
    sub("function|kill", 2, SessionCommand::FunctionKill)
        .flags(Flags::NOSCRIPT.with(Flags::ALLOW_BUSY))
        .tips(&["request_policy:all_shards", "response_policy:one_succeeded"])
        .differs("Behaves like `SCRIPT KILL`.")
        .docs("7.0.0", "Aborts a long-running function."),
    CommandSpec::new("function|help", 2, Group::Scripting, Run::Answer(explain))
        .flags(Flags::LOADING.with(Flags::STALE))
        .category(Categories::SCRIPTING)
        .docs("7.0.0", "Lists the subcommands."),
];

fn explain(_args: Args<'_>) -> Result<Reply, ErrorReply> {
    Ok(help::of("function", FUNCTION))
}

fn fcall(context: &mut Context<'_, '_>, args: Args<'_>) -> Result<Reply, Stop> {
    run(context, args, ScriptName::Function(args.at(1)), false)
}

fn fcall_ro(context: &mut Context<'_, '_>, args: Args<'_>) -> Result<Reply, Stop> {
    run(context, args, ScriptName::Function(args.at(1)), true)
}
