//! Commands that concern the server.

use super::{answer, help};
use crate::args::Args;
use crate::error::ErrorReply;
use crate::reply::Reply;
use crate::spec::argument::{Argument, ArgumentKind};
use crate::spec::flags::{Categories, Flags, Group};
use crate::spec::{AnswerFn, CommandSpec, Run, SessionCommand};

const ANY_TIME: Flags = Flags::LOADING.with(Flags::STALE);
const ADMIN: Flags = ANY_TIME.with(Flags::ADMIN).with(Flags::NOSCRIPT);

const ADMIN_ANYWHERE: Flags = ANY_TIME.with(Flags::ADMIN);

const SAVING: Flags = Flags::ADMIN.with(Flags::NOSCRIPT).with(Flags::NO_ASYNC_LOADING);

const fn session(name: &'static str, arity: i32, run: SessionCommand) -> CommandSpec {
    CommandSpec::new(name, arity, Group::Server, Run::Session(run))
}

const fn about_table(name: &'static str, arity: i32, run: AnswerFn) -> CommandSpec {
    CommandSpec::new(name, arity, Group::Server, Run::Answer(run))
        .flags(ANY_TIME)
        .category(Categories::CONNECTION)
}

pub(crate) const SPECS: &[CommandSpec] = &[
    session("info", -1, SessionCommand::Info)
        .flags(ANY_TIME)
        .category(Categories::DANGEROUS)
        .arguments(&[Argument::string("section").optional().multiple()])
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .docs("1.0.0", "Returns information and statistics about the server, by section."),
    session("time", 1, SessionCommand::Time)
        .flags(ANY_TIME.with(Flags::FAST))
        .tips(&["nondeterministic_output"])
        .docs("2.6.0", "Returns the server's time as Unix seconds and microseconds."),
    session("shutdown", -1, SessionCommand::Shutdown)
        .flags(ADMIN.with(Flags::NO_MULTI).with(Flags::ALLOW_BUSY))
        .arguments(&[
            Argument::one_of(
                "save-selector",
                &[Argument::word("nosave", "NOSAVE"), Argument::word("save", "SAVE")],
            )
            .optional(),
            Argument::word("now", "NOW").since("7.0.0").optional(),
            Argument::word("force", "FORCE").since("7.0.0").optional(),
            Argument::word("abort", "ABORT").since("7.0.0").optional(),
        ])
        .differs(
            "Keeps all acknowledged writes, even with `NOSAVE`, unless the store is \
             [temporary](redis-server.md). It first writes the files of Redis, if the node \
             [keeps them](redis-server.md#snapshots).",
        )
        .docs(
            "1.0.0",
            "Stops this node. If a snapshot fails, the node keeps running, unless FORCE or NOSAVE is given. ABORT only \
             returns an error, because a shutdown cannot be cancelled.",
        ),
    session("bgsave", -1, SessionCommand::BgSave)
        .flags(SAVING)
        .arguments(&[Argument::word("schedule", "SCHEDULE").since("3.2.2").optional()])
        .differs(
            "Flushes the memtables and creates a checkpoint in the `checkpoints` subdirectory of the data \
             directory. Only the latest one is kept. See [Backups](../operations/backups.md#checkpoints). \
             It also replaces `dump.rdb`, if the node [keeps that \
             file](../guide/redis-server.md#snapshots).",
        )
        .docs("1.0.0", "Creates a checkpoint of this node's data in the background."),
    session("save", 1, SessionCommand::Save)
        .flags(SAVING.with(Flags::NO_MULTI))
        .differs("Like `BGSAVE`, but returns when the checkpoint is complete. Does not block other clients.")
        .docs("1.0.0", "Creates a checkpoint of this node's data."),
    session("lastsave", 1, SessionCommand::LastSave)
        .flags(ANY_TIME.with(Flags::FAST))
        .category(Categories::ADMIN.with(Categories::DANGEROUS))
        .tips(&["nondeterministic_output"])
        .docs(
            "1.0.0",
            "Returns the Unix time in seconds of the last checkpoint or scheduled snapshot, or else of the node's start.",
        ),
    session("replconf", -1, SessionCommand::ReplConf)
        .flags(ANY_TIME.with(Flags::ADMIN).with(Flags::NOSCRIPT))
        .arguments(&[Argument::string("option-and-value").multiple().optional()])
        .differs("Accepts only `capa` and `rdb-only`, which `redis-cli --rdb` sends, and `backup`, which `kvorum export` sends.")
        .docs("3.0.0", "Prepares the connection for SYNC."),
    session("sync", 1, SessionCommand::Sync)
        .flags(SAVING.with(Flags::NO_MULTI))
        .differs("Serves only [`redis-cli --rdb`](../guide/redis-server.md#snapshots) and `kvorum export`. A Redis replica cannot follow Kvorum.")
        .docs(
            "1.0.0",
            "Returns a snapshot of the numbered databases in the RDB format. Needs `REPLCONF rdb-only 1` \
             first, and fails if a named namespace has keys. After `REPLCONF backup 1`, it returns a backup instead.",
        ),
    CommandSpec::new("config", -2, Group::Server, Run::Container)
        .subcommands(CONFIG)
        .costs("Depends on subcommand.")
        .docs("2.0.0", "A container for commands about settings."),
    CommandSpec::new("slowlog", -2, Group::Server, Run::Container)
        .subcommands(SLOWLOG)
        .costs("Depends on subcommand.")
        .docs("2.2.12", "A container for commands about the slow log."),
    about_table("command", -1, answer::command)
        .subcommands(COMMAND)
        .tips(&["nondeterministic_output_order"])
        .costs("O(N) where N is the number of commands.")
        .docs("2.8.13", "Describes all commands."),
];

const CONFIG: &[CommandSpec] = &[
    session("config|get", -3, SessionCommand::ConfigGet)
        .flags(ADMIN)
        .arguments(&[Argument::string("parameter").multiple()])
        .costs("O(N) where N is the number of parameters.")
        .differs("Never returns the password: `requirepass` is omitted while one is set.")
        .docs("2.0.0", "Returns the Redis-style settings whose names match the patterns, but never the password."),
    session("config|set", -4, SessionCommand::ConfigSet)
        .uses_namespace(sets_namespace)
        .flags(ADMIN)
        .arguments(&[
            Argument::block("data", &[Argument::string("parameter"), Argument::string("value")]).multiple()
        ])
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .costs("O(N) where N is the number of parameters.")
        .docs("2.0.0", "Changes settings of the running server."),
    session("config|resetstat", 2, SessionCommand::ConfigResetStat)
        .flags(ADMIN)
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .docs("2.0.0", "Resets the counters of commands, connections, and expired and evicted keys in INFO."),
    session("config|rewrite", 2, SessionCommand::ConfigRewrite)
        .flags(ADMIN)
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .differs(
            "Writes the settings that both `CONFIG SET` and the file support: `durability`, `log`, \
             `max_clients`, `protected_mode`, `requirepass` (unless `requirepass_file` is set), `timeout`, `tls_certificate`, `tls_key`. A new \
             password of a [stored user `default`](../operations/security.md#the-default-user), as in a \
             cluster, is not written. [In \
             the place of `redis-server`](redis-server.md), it writes the changed directives and, unless `aclfile` is set, the changed users.",
        )
        .docs("2.8.0", "Writes the changed settings that the configuration file supports into that file, normally including the password."),
    CommandSpec::new("config|help", 2, Group::Server, Run::Answer(config_help))
        .flags(ANY_TIME)
        .docs("5.0.0", "Lists the subcommands of CONFIG."),
];

const SLOWLOG: &[CommandSpec] = &[
    session("slowlog|get", -2, SessionCommand::SlowlogGet)
        .flags(ADMIN_ANYWHERE)
        .arguments(&[Argument::integer("count").optional()])
        .tips(&["request_policy:all_nodes", "nondeterministic_output"])
        .costs("O(N) where N is the number of entries returned.")
        .differs(
            "Records scripts and most commands on data, but not commands about the connection or the server. \
             HTTP requests on keys appear as `HTTP method target`. Durations include waits for disk reads \
             and for other nodes. `slowlog-max-len` is at most 1,024.",
        )
        .docs("2.2.12", "Returns the most recent entries of the slow log."),
    session("slowlog|len", 2, SessionCommand::SlowlogLen)
        .flags(ADMIN_ANYWHERE)
        .tips(&["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"])
        .docs("2.2.12", "Counts the entries of the slow log that the user may see."),
    session("slowlog|reset", 2, SessionCommand::SlowlogReset)
        .flags(ADMIN_ANYWHERE)
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .costs("O(N) where N is the number of entries in the log.")
        .docs("2.2.12", "Removes the entries of the slow log that the user may see."),
    CommandSpec::new("slowlog|help", 2, Group::Server, Run::Answer(slowlog_help))
        .flags(ANY_TIME)
        .docs("6.2.0", "Lists the subcommands of SLOWLOG."),
];

const NAMES: &[Argument] = &[Argument::string("command-name").optional().multiple()];
const CALL: &[Argument] = &[Argument::string("command"), Argument::string("arg").optional().multiple()];

const COMMAND: &[CommandSpec] = &[
    about_table("command|count", 2, answer::command_count).docs("2.8.13", "Counts the commands."),
    about_table("command|docs", -2, answer::command_docs)
        .arguments(NAMES)
        .tips(&["nondeterministic_output_order"])
        .costs("O(N) where N is the number of commands to look up.")
        .docs("7.0.0", "Returns the documentation of commands."),
    about_table("command|info", -2, answer::command_info)
        .arguments(NAMES)
        .tips(&["nondeterministic_output_order"])
        .costs("O(N) where N is the number of commands to look up.")
        .docs("2.8.13", "Describes the named commands."),
    about_table("command|list", -2, answer::command_list)
        .arguments(&[Argument::one_of(
            "filterby",
            &[
                Argument::string("module-name").token("MODULE"),
                Argument::string("category").token("ACLCAT"),
                Argument::new("pattern", ArgumentKind::Pattern).token("PATTERN"),
            ],
        )
        .token("FILTERBY")
        .optional()])
        .tips(&["nondeterministic_output_order"])
        .costs("O(N) where N is the number of commands.")
        .docs("7.0.0", "Returns the names of commands. MODULE matches none."),
    about_table("command|getkeys", -3, answer::command_getkeys)
        .arguments(CALL)
        .costs("O(N) where N is the number of arguments of the command.")
        .docs("2.8.13", "Extracts the keys from a command."),
    about_table("command|getkeysandflags", -3, answer::command_getkeysandflags)
        .arguments(CALL)
        .costs("O(N) where N is the number of arguments of the command.")
        .docs("7.0.0", "Extracts the keys and their access flags from a command."),
    about_table("command|help", 2, command_help).docs("5.0.0", "Lists the subcommands of COMMAND."),
];

/// Returns whether `CONFIG SET` names a setting that belongs to a namespace.
fn sets_namespace(args: Args<'_>) -> bool {
    const NAMES: [&[u8]; 3] = [b"maxmemory", b"maxmemory-policy", b"notify-keyspace-events"];
    args.from(2).iter().step_by(2).any(|name| NAMES.iter().any(|known| name.eq_ignore_ascii_case(known)))
}

fn config_help(_args: Args<'_>) -> Result<Reply, ErrorReply> {
    Ok(help::of("config", CONFIG))
}

fn slowlog_help(_args: Args<'_>) -> Result<Reply, ErrorReply> {
    Ok(help::of("slowlog", SLOWLOG))
}

fn command_help(_args: Args<'_>) -> Result<Reply, ErrorReply> {
    Ok(help::of("command", COMMAND))
}
