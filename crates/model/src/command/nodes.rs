//! `NODE`: drains nodes temporarily, or removes them from a cluster permanently.

use super::{SINCE_0_2, help};
use crate::args::Args;
use crate::error::ErrorReply;
use crate::reply::Reply;
use crate::spec::argument::Argument;
use crate::spec::flags::{Categories, Flags, Group};
use crate::spec::{CommandSpec, Run, SessionCommand};

const CHANGE: Flags = Flags::ADMIN.with(Flags::NOSCRIPT).with(Flags::NO_MULTI);
const NAME: Argument = Argument::string("name");

const fn session(name: &'static str, run: SessionCommand) -> CommandSpec {
    CommandSpec::new(name, -3, Group::Cluster, Run::Session(run)).flags(CHANGE)
}

pub(crate) const SPECS: &[CommandSpec] = &[CommandSpec::new("node", -2, Group::Cluster, Run::Container)
    .subcommands(NODE)
    .costs("Depends on subcommand.")
    .docs(SINCE_0_2, "A container for commands about the nodes of a cluster.")];

const NODE: &[CommandSpec] = &[
    session("node|drain", SessionCommand::NodeDrain)
        .arguments(&[NAME, Argument::word("end", "END").optional()])
        .docs(
            SINCE_0_2,
            "Starts moving a node's leaders to other nodes that can lead. With END, allows the node to lead \
             again.",
        ),
    session("node|remove", SessionCommand::NodeRemove)
        .category(Categories::DANGEROUS)
        .arguments(&[NAME, Argument::word("force", "FORCE").optional()])
        .docs(
            SINCE_0_2,
            "Starts removing a node permanently and returns its state. Moves its data away first, or with \
             FORCE treats the data of a stopped node as lost.",
        ),
    CommandSpec::new("node|help", 2, Group::Cluster, Run::Answer(explain))
        .flags(Flags::LOADING.with(Flags::STALE))
        .docs(SINCE_0_2, "Lists the subcommands of NODE."),
];

fn explain(_args: Args<'_>) -> Result<Reply, ErrorReply> {
    Ok(help::of("node", NODE))
}
