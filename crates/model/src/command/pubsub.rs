//! Publish/subscribe: messages reach the present subscribers and are not stored.

use super::help;
use crate::args::Args;
use crate::error::ErrorReply;
use crate::reply::Reply;
use crate::spec::argument::{Argument, ArgumentKind};
use crate::spec::flags::{Categories, Flags, Group};
use crate::spec::{CommandSpec, Run, SessionCommand};

const ANY_TIME: Flags = Flags::PUBSUB.with(Flags::LOADING).with(Flags::STALE);
const LISTENING: Flags = ANY_TIME.with(Flags::NOSCRIPT);

/// The key flag for a shard channel's name. The name is not a key, but cluster clients route the command by
/// its hash slot.
const NO_KEY: &[&str] = &["not_key"];

const CHANNEL: Argument = Argument::string("channel");
const PATTERN: Argument = Argument::new("pattern", ArgumentKind::Pattern);
const SHARD_CHANNEL: Argument = Argument::string("shardchannel");
const MESSAGE: Argument = Argument::string("message");

const fn session(name: &'static str, arity: i32, run: SessionCommand) -> CommandSpec {
    CommandSpec::new(name, arity, Group::PubSub, Run::Session(run))
        .category(Categories::PUBSUB)
        .flags(LISTENING)
}

const fn question(name: &'static str, arity: i32, run: SessionCommand) -> CommandSpec {
    session(name, arity, run).flags(ANY_TIME)
}

pub(crate) const SPECS: &[CommandSpec] = &[
    session("subscribe", -2, SessionCommand::Subscribe)
        .arguments(&[CHANNEL.multiple()])
        .costs("O(N) where N is the number of channels to subscribe to.")
        .differs("Not allowed inside `MULTI`, like all commands that subscribe or unsubscribe.")
        .docs("2.0.0", "Subscribes to channels."),
    session("unsubscribe", -1, SessionCommand::Unsubscribe)
        .arguments(&[CHANNEL.optional().multiple()])
        .costs("O(N) where N is the number of channels to unsubscribe.")
        .docs("2.0.0", "Unsubscribes from the given channels, or from all."),
    session("psubscribe", -2, SessionCommand::PSubscribe)
        .arguments(&[PATTERN.multiple()])
        .costs("O(N) where N is the number of patterns to subscribe to.")
        .docs("2.0.0", "Subscribes to the channels that match patterns."),
    session("punsubscribe", -1, SessionCommand::PUnsubscribe)
        .arguments(&[PATTERN.optional().multiple()])
        .costs("O(N) where N is the number of patterns to unsubscribe.")
        .docs("2.0.0", "Unsubscribes from the given patterns, or from all."),
    session("ssubscribe", -2, SessionCommand::SSubscribe)
        .keys(-1, 1, NO_KEY)
        .arguments(&[SHARD_CHANNEL.multiple()])
        .costs("O(N) where N is the number of shard channels to subscribe to.")
        .docs("7.0.0", "Subscribes to shard channels."),
    session("sunsubscribe", -1, SessionCommand::SUnsubscribe)
        .keys(-1, 1, NO_KEY)
        .arguments(&[SHARD_CHANNEL.optional().multiple()])
        .costs("O(N) where N is the number of shard channels to unsubscribe.")
        .docs("7.0.0", "Unsubscribes from the given shard channels, or from all."),
    session("publish", 3, SessionCommand::Publish)
        .flags(ANY_TIME.with(Flags::FAST))
        .arguments(&[CHANNEL, MESSAGE])
        .costs(
            "O(N+M) where N is the number of clients subscribed to the channel and M is the number of \
             subscribed patterns.",
        )
        .differs("Sends to and counts the subscribers of all reachable nodes.")
        .docs("2.0.0", "Sends a message to a channel."),
    session("spublish", 3, SessionCommand::SPublish)
        .flags(ANY_TIME.with(Flags::FAST))
        .key(NO_KEY)
        .arguments(&[SHARD_CHANNEL, MESSAGE])
        .costs("O(N) where N is the number of clients subscribed to the shard channel.")
        .differs("Sends to and counts the subscribers of all reachable nodes.")
        .docs("7.0.0", "Sends a message to a shard channel."),
    CommandSpec::new("pubsub", -2, Group::PubSub, Run::Container)
        .subcommands(PUBSUB)
        .costs("Depends on subcommand.")
        .differs(
            "Reports the subscribers of all reachable nodes, or only this node's if it is sent to the \
             `--resp-cluster` listener.",
        )
        .docs("2.8.0", "A container for commands about publish/subscribe."),
];

fn explain(_args: Args<'_>) -> Result<Reply, ErrorReply> {
    Ok(help::of("pubsub", PUBSUB))
}

const PUBSUB: &[CommandSpec] = &[
    question("pubsub|channels", -2, SessionCommand::PubSubChannels)
        .arguments(&[PATTERN.optional()])
        .costs("O(N) where N is the number of channels with subscribers.")
        .docs("2.8.0", "Lists the channels that have subscribers."),
    question("pubsub|numsub", -2, SessionCommand::PubSubNumSub)
        .arguments(&[CHANNEL.optional().multiple()])
        .costs("O(N) where N is the number of requested channels.")
        .docs("2.8.0", "Counts the subscribers of channels, without those of patterns."),
    question("pubsub|numpat", 2, SessionCommand::PubSubNumPat)
        .docs("2.8.0", "Counts the patterns with subscribers."),
    question("pubsub|shardchannels", -2, SessionCommand::PubSubShardChannels)
        .arguments(&[PATTERN.optional()])
        .costs("O(N) where N is the number of shard channels with subscribers.")
        .docs("7.0.0", "Lists the shard channels that have subscribers."),
    question("pubsub|shardnumsub", -2, SessionCommand::PubSubShardNumSub)
        .arguments(&[SHARD_CHANNEL.optional().multiple()])
        .costs("O(N) where N is the number of requested shard channels.")
        .docs("7.0.0", "Counts the subscribers of shard channels."),
    CommandSpec::new("pubsub|help", 2, Group::PubSub, Run::Answer(explain))
        .flags(Flags::LOADING.with(Flags::STALE))
        .docs("6.2.0", "Lists the subcommands of PUBSUB."),
];
