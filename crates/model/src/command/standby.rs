//! `STANDBY`, which makes a namespace or a cluster follow another, and exchanges their roles. The server executes it.

use super::{SINCE_0_4, SINCE_0_5, help};
use crate::args::Args;
use crate::error::ErrorReply;
use crate::reply::Reply;
use crate::spec::argument::Argument;
use crate::spec::flags::{Flags, Group};
use crate::spec::{CommandSpec, Run, SessionCommand};

/// These commands wait for other nodes, so neither scripts nor transactions may contain them.
const WAITS: Flags = Flags::NOSCRIPT.with(Flags::NO_MULTI);
const STANDBY: Argument = Argument::string("standby");

const fn spec(name: &'static str, arity: i32) -> CommandSpec {
    CommandSpec::new(name, arity, Group::Server, Run::Session(SessionCommand::Standby))
        .uses_namespace(|_| true)
}

const fn change(name: &'static str, arity: i32) -> CommandSpec {
    spec(name, arity).flags(WAITS.with(Flags::ADMIN))
}

pub(crate) const SPECS: &[CommandSpec] = &[CommandSpec::new("standby", -2, Group::Server, Run::Container)
    .subcommands(SUBCOMMANDS)
    .costs("Depends on subcommand.")
    .docs(SINCE_0_4, "A container for commands about standbys of the cluster or of the selected namespace.")];

const SUBCOMMANDS: &[CommandSpec] = &[
    change("standby|add", 3)
        .arguments(&[STANDBY])
        .docs(SINCE_0_4, "Registers a standby of the selected namespace."),
    change("standby|remove", -2)
        .arguments(&[STANDBY.optional()])
        .docs(SINCE_0_4, "Makes the selected namespace forget a standby or a former primary."),
    change("standby|follow", -3)
        .arguments(&[Argument::string("source"), Argument::word("replace", "REPLACE").optional()])
        .docs(SINCE_0_4, "Makes the selected namespace a standby. With REPLACE, its keys may be discarded."),
    change("standby|switch", -2).arguments(&[STANDBY.optional(), Argument::word("force", "FORCE").optional()]).docs(
        SINCE_0_4,
        "Exchanges the roles of the selected namespace and its standby, without losing a write. Within \
         one cluster, the standby replaces the namespace and takes its name, and a new standby is \
         created. FORCE switches a cluster although it has keys that are not replicated.",
    ),
    change("standby|promote", -2)
        .arguments(&[Argument::word("force", "FORCE").optional()])
        .docs(
            SINCE_0_4,
            "Makes the selected namespace accept writes, without waiting for its source. A source in the \
             same cluster must first remove this standby.",
        ),
    change("standby|rejoin", 2).docs(
        SINCE_0_4,
        "Undoes the unreplicated changes of a former primary, and makes it follow its successor.",
    ),
    change("standby|check", -2).arguments(&[STANDBY.optional()]).docs(
        SINCE_0_5,
        "Checks a switch or a promotion without performing it, and lists the problems that it finds.",
    ),
    change("standby|cluster", -3)
        .arguments(&[Argument::string("subcommand"), Argument::string("argument").optional().multiple()])
        .docs(
            SINCE_0_5,
            "Executes ADD, REMOVE, FOLLOW, SWITCH, PROMOTE, REJOIN, CHECK, VERIFY or STATUS for the whole cluster.",
        ),
    change("standby|verify", -2).arguments(&[Argument::string("cursor").optional()]).docs(
        SINCE_0_5,
        "Compares the part of a standby that the cursor names with its source. Without a cursor, it \
         returns the first cursors. The standby needs a history.",
    ),
    spec("standby|wait", -3)
        .flags(WAITS.with(Flags::READONLY).with(Flags::SKIP_SLOWLOG))
        .arguments(&[Argument::integer("timeout"), Argument::integer("term").token("TERM").optional()])
        .docs(
            SINCE_0_5,
            "Waits until the standby in another cluster has the acknowledged writes of the selected \
             namespace, or the timeout expires.",
        ),
    change("standby|users", 2)
        .docs(SINCE_0_5, "An internal command with which a standby reads the users of its source."),
    spec("standby|status", 2)
        .flags(WAITS.with(Flags::READONLY))
        .docs(SINCE_0_4, "Returns the role and the lag of the selected namespace, or of its cluster if that is linked as a whole."),
    spec("standby|read", 3)
        .flags(WAITS.with(Flags::READONLY).with(Flags::SKIP_SLOWLOG).with(Flags::SKIP_MONITOR))
        .arguments(&[Argument::string("request")])
        .docs(SINCE_0_4, "An internal command with which a standby reads its source."),
    CommandSpec::new("standby|help", 2, Group::Server, Run::Answer(standby_help))
        .flags(Flags::LOADING.with(Flags::STALE))
        .docs(SINCE_0_4, "Lists the subcommands of STANDBY."),
];

fn standby_help(_args: Args<'_>) -> Result<Reply, ErrorReply> {
    Ok(help::of("standby", SUBCOMMANDS))
}
