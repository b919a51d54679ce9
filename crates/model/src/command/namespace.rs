//! `NAMESPACE`, which manages namespaces, and `CONSISTENCY`, which sets a connection's read mode and
//! durability.

use super::{SINCE_0_1, help};
use crate::args::Args;
use crate::error::ErrorReply;
use crate::reply::Reply;
use crate::spec::argument::Argument;
use crate::spec::flags::{Categories, Flags, Group};
use crate::spec::{CommandSpec, Run, SessionCommand};

const ANY_TIME: Flags = Flags::LOADING.with(Flags::STALE);
/// The flags of commands that change namespaces. Such commands wait for the disk, and in a cluster for other
/// nodes, so neither scripts nor transactions may contain them.
const CHANGE: Flags = Flags::ADMIN.with(Flags::NOSCRIPT).with(Flags::NO_MULTI);

const NAME: Argument = Argument::string("name");
const SETTINGS: Argument =
    Argument::block("settings", &[Argument::string("setting"), Argument::string("value")]).multiple();

const fn session(name: &'static str, arity: i32, run: SessionCommand) -> CommandSpec {
    CommandSpec::new(name, arity, Group::Server, Run::Session(run))
}

pub(crate) const SPECS: &[CommandSpec] = &[
    CommandSpec::new("namespace", -2, Group::Server, Run::Container)
        .subcommands(NAMESPACE)
        .costs("Depends on subcommand.")
        .docs(SINCE_0_1, "A container for commands about namespaces."),
    CommandSpec::new("consistency", -1, Group::Connection, Run::Session(SessionCommand::Consistency))
        .uses_namespace(|_| true)
        .category(Categories::CONNECTION)
        .flags(ANY_TIME.with(Flags::NOSCRIPT).with(Flags::FAST))
        .arguments(&[
            Argument::one_of(
                "read",
                &[
                    Argument::word("leader", "LEADER"),
                    Argument::word("follower", "FOLLOWER"),
                    Argument::word("stale", "STALE"),
                    Argument::word("default", "DEFAULT"),
                ],
            )
            .token("READ")
            .optional(),
            Argument::string("ack").token("ACK").optional(),
            Argument::string("from").token("FROM").optional(),
            Argument::one_of(
                "durability",
                &[
                    Argument::word("synced", "SYNCED"),
                    Argument::word("written", "WRITTEN"),
                    Argument::word("buffered", "BUFFERED"),
                    Argument::word("default", "DEFAULT"),
                ],
            )
            .token("DURABILITY")
            .optional(),
        ])
        .docs(
            SINCE_0_1,
            "Sets the connection's read mode, quorum and write durability, and returns the settings in \
             effect.",
        ),
];

const NAMESPACE: &[CommandSpec] = &[
    session("namespace|list", 2, SessionCommand::NamespaceList)
        .flags(ANY_TIME)
        .costs("O(N) where N is the number of namespaces.")
        .docs(SINCE_0_1, "Lists the namespaces for which the user may run this command, with their settings."),
    session("namespace|create", -3, SessionCommand::NamespaceCreate)
        .flags(CHANGE)
        .arguments(&[NAME, SETTINGS.optional()])
        .docs(
            SINCE_0_1,
            "Creates a namespace, or gives other settings to a numbered database that is unused and not replicated to a standby \
             cluster. Dropping a database without a history makes it unused. Settings: mode, shards, groups, pipelines, \
             replication, durability, history, grace, read, conflicts, events, expiry, max-size, eviction, leader-zone, \
             history-size.",
        ),
    session("namespace|set", -5, SessionCommand::NamespaceSet)
        .flags(CHANGE)
        .arguments(&[NAME, SETTINGS])
        .docs(
            SINCE_0_1,
            "Atomically changes settings of a namespace. The mode and the number of shards cannot be \
             changed.",
        ),
    session("namespace|drop", 3, SessionCommand::NamespaceDrop)
        .flags(CHANGE)
        .category(Categories::DANGEROUS)
        .arguments(&[NAME])
        .costs("O(1) per shard, regardless of the number of keys.")
        .docs(
            SINCE_0_1,
            "Deletes a namespace and all its data. A numbered database is emptied and remains. The \
             namespace of `/v0/entity` cannot be dropped.",
        ),
    CommandSpec::new("namespace|help", 2, Group::Server, Run::Answer(namespace_help))
        .flags(ANY_TIME)
        .docs(SINCE_0_1, "Lists the subcommands of NAMESPACE."),
];

fn namespace_help(_args: Args<'_>) -> Result<Reply, ErrorReply> {
    Ok(help::of("namespace", NAMESPACE))
}
