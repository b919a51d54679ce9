//! The `CLUSTER` commands of the Redis Cluster protocol, which report how hash slots are distributed over
//! nodes. They are available only on the listener for cluster clients.

use super::help;
use crate::args::Args;
use crate::error::ErrorReply;
use crate::reply::Reply;
use crate::spec::argument::Argument;
use crate::spec::flags::{Categories, Flags, Group};
use crate::spec::{CommandSpec, Run, SessionCommand};

const ANY_TIME: Flags = Flags::LOADING.with(Flags::STALE);
const QUICK: Flags = ANY_TIME.with(Flags::FAST);
const CHANGING: &[&str] = &["nondeterministic_output"];

const fn session(name: &'static str, arity: i32, run: SessionCommand) -> CommandSpec {
    CommandSpec::new(name, arity, Group::Cluster, Run::Session(run))
}

pub(crate) const SPECS: &[CommandSpec] = &[
    CommandSpec::new("cluster", -2, Group::Cluster, Run::Container)
        .subcommands(CLUSTER)
        .costs("Depends on subcommand.")
        .differs(
            "Subcommands other than `HELP` need the `--resp-cluster` listener; on the other listeners for data, the supported ones \
             fail as in Redis without cluster support. Every node with that listener is reported as a primary, and a slot's other \
             replicas are not listed.",
        )
        .docs("3.0.0", "A container for commands about the cluster."),
    session("readonly", 1, SessionCommand::ReadOnly)
        .flags(QUICK)
        .category(Categories::CONNECTION)
        .differs("Needs the `--resp-cluster` listener. This node's reads are as fresh as the leader's.")
        .docs("3.0.0", "Allows this node to serve reads of slots that another node leads."),
    session("readwrite", 1, SessionCommand::ReadWrite)
        .flags(QUICK)
        .category(Categories::CONNECTION)
        .docs("3.0.0", "Ends READONLY, and resets the connection's read mode to the default."),
    session("asking", 1, SessionCommand::Asking)
        .flags(Flags::FAST)
        .category(Categories::CONNECTION)
        .docs("3.0.0", "Has no effect, because Kvorum never redirects with ASK."),
];

const SLOT: Argument = Argument::integer("slot");

const CLUSTER: &[CommandSpec] = &[
    session("cluster|info", 2, SessionCommand::ClusterInfo)
        .flags(Flags::STALE)
        .tips(CHANGING)
        .docs("3.0.0", "Returns the state of the cluster."),
    session("cluster|myid", 2, SessionCommand::ClusterMyId)
        .flags(Flags::STALE)
        .docs("3.0.0", "Returns the id of the node."),
    session("cluster|nodes", 2, SessionCommand::ClusterNodes)
        .flags(Flags::STALE)
        .tips(CHANGING)
        .costs("O(N) where N is the number of nodes.")
        .docs("3.0.0", "Lists the nodes that have a `resp_cluster` listener, with their slots."),
    session("cluster|shards", 2, SessionCommand::ClusterShards)
        .flags(ANY_TIME)
        .tips(CHANGING)
        .costs("O(N) where N is the number of nodes.")
        .docs("7.0.0", "Lists the nodes that have a `resp_cluster` listener, with the slots that they lead."),
    session("cluster|slots", 2, SessionCommand::ClusterSlots)
        .flags(ANY_TIME)
        .tips(CHANGING)
        .costs("O(N) where N is the number of nodes.")
        .deprecated("7.0.0", "`CLUSTER SHARDS`")
        .docs(
            "3.0.0",
            "Returns the ranges of slots whose leader has a `resp_cluster` listener, with that leader.",
        ),
    session("cluster|keyslot", 3, SessionCommand::ClusterKeySlot)
        .flags(Flags::STALE)
        .arguments(&[Argument::string("key")])
        .costs("O(N) where N is the number of bytes of the key.")
        .docs("3.0.0", "Returns the hash slot of a key."),
    session("cluster|countkeysinslot", 3, SessionCommand::ClusterCountKeysInSlot)
        .uses_namespace(|_| true)
        .flags(Flags::STALE)
        .arguments(&[SLOT])
        .costs("O(N) where N is the number of keys in the slot's shard.")
        .docs("3.0.0", "Counts the keys of a slot that are on this node."),
    session("cluster|getkeysinslot", 4, SessionCommand::ClusterGetKeysInSlot)
        .uses_namespace(|_| true)
        .flags(Flags::STALE)
        .arguments(&[SLOT, Argument::integer("count")])
        .tips(CHANGING)
        .costs("O(N) where N is the number of keys in the slot's shard.")
        .docs("3.0.0", "Returns keys of a slot that are on this node."),
    CommandSpec::new("cluster|help", 2, Group::Cluster, Run::Answer(cluster_help))
        .flags(ANY_TIME)
        .docs("5.0.0", "Lists the subcommands of CLUSTER."),
];

fn cluster_help(_args: Args<'_>) -> Result<Reply, ErrorReply> {
    Ok(help::of("cluster", CLUSTER))
}
