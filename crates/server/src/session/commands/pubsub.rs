//! The subscriptions of a connection, and the replies to `PUBLISH` and `PUBSUB`.

use crate::base::endpoint::Endpoint;
use crate::clients::Client;
use crate::clients::event_filter::EventFilter;
use crate::shared::Shared;
use bytes::Bytes;
use kvorum_model::{
    Args, Case, CommandSpec, ErrorReply, Publication, Reply, Run, SessionCommand, check_channel, glob_match,
};
use kvorum_node::{Node, PubSub, Topic};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// The maximum total size of the channel names and patterns to which one connection subscribes, in bytes.
const NAMES_BYTES_MAX: usize = 16 << 20;

/// The estimated memory that a subscription takes besides its channel name or pattern, in bytes.
const NAME_OVERHEAD_BYTES: usize = 256;

const TOPICS: [Topic; 3] = [Topic::Channel, Topic::Pattern, Topic::ShardChannel];

/// The subscriptions of a connection; they end on drop.
pub(crate) struct Subscriptions {
    node: Node,
    /// The id of the connection.
    id: u64,
    receiver: Arc<EventFilter>,
    names: [BTreeSet<Bytes>; 3],
    name_bytes: usize,
}

/// The message that confirms one channel or pattern of a command such as `SUBSCRIBE` or `UNSUBSCRIBE`.
pub(crate) struct Confirmation {
    /// The name of the confirmed command, such as `subscribe`.
    pub(crate) kind: &'static str,
    /// The channel or pattern that is confirmed; `None` if the client unsubscribes from everything and has no
    /// subscription.
    pub(crate) name: Option<Bytes>,
    /// Remaining subscriptions: to channels and patterns, or to shard channels.
    pub(crate) count: usize,
}

/// Returns whether a pub/sub command applies to channels, patterns or shard channels, and whether it
/// subscribes (`true`) or unsubscribes. Returns `None` for other commands.
fn topic_of(command: SessionCommand) -> Option<(Topic, bool)> {
    use SessionCommand as C;
    Some(match command {
        C::Subscribe => (Topic::Channel, true),
        C::Unsubscribe => (Topic::Channel, false),
        C::PSubscribe => (Topic::Pattern, true),
        C::PUnsubscribe => (Topic::Pattern, false),
        C::SSubscribe => (Topic::ShardChannel, true),
        C::SUnsubscribe => (Topic::ShardChannel, false),
        _ => return None,
    })
}

/// Whether a command subscribes or unsubscribes.
pub(crate) fn is_subscribing(command: SessionCommand) -> bool {
    topic_of(command).is_some()
}

/// Whether a command subscribes to something.
pub(crate) fn is_subscribe(command: SessionCommand) -> bool {
    topic_of(command).is_some_and(|(_, subscribes)| subscribes)
}

impl Subscriptions {
    /// Creates an empty set of subscriptions for a client.
    pub(crate) fn new(shared: &Shared, client: &Arc<Client>) -> Subscriptions {
        let mailbox = Arc::clone(client.mailbox(&shared.memory));
        let acl = Arc::clone(&shared.acl);
        let receiver =
            Arc::new(EventFilter { client: Arc::clone(client), mailbox, acl, node: shared.node.clone() });

        Subscriptions {
            node: shared.node.clone(),
            id: client.id,
            receiver,
            names: Default::default(),
            name_bytes: 0,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.names.iter().all(BTreeSet::is_empty)
    }

    /// Subscribes or unsubscribes. Returns a confirmation for each name, and the error that ended the command, if any.
    /// Without `names`, it unsubscribes from all names of the command's kind.
    pub(crate) fn change(
        &mut self,
        command: SessionCommand,
        names: &[&[u8]],
    ) -> (Vec<Confirmation>, Option<ErrorReply>) {
        let Some((topic, subscribes)) = topic_of(command) else { return (Vec::new(), None) };
        let kind = kind_of(topic, subscribes);

        let mut names: Vec<Bytes> = names.iter().map(|name| Bytes::copy_from_slice(name)).collect();
        if names.is_empty() {
            names = self.names(topic).iter().cloned().collect();
        }

        let mut confirmations = Vec::with_capacity(names.len());
        for name in names {
            if subscribes {
                if let Err(error) = self.add(topic, &name) {
                    return (confirmations, Some(error));
                }
            } else {
                self.remove(topic, &name);
            }
            confirmations.push(Confirmation { kind, name: Some(name), count: self.count(topic) });
        }

        // As in Redis, unsubscribing from everything is confirmed, without a name, even if there was no subscription.
        if confirmations.is_empty() {
            confirmations.push(Confirmation { kind, name: None, count: self.count(topic) });
        }
        (confirmations, None)
    }

    fn names(&mut self, topic: Topic) -> &mut BTreeSet<Bytes> {
        let [channels, patterns, shard_channels] = &mut self.names;
        match topic {
            Topic::Channel => channels,
            Topic::Pattern => patterns,
            // `Written` and `Awaited` are internal topics for notifications of written keys. Only nodes
            // subscribe to them, so they never occur for a client.
            Topic::ShardChannel | Topic::Written | Topic::Awaited => shard_channels,
        }
    }

    /// Returns the subscription count that the reply to a subscribe or unsubscribe command reports. Channels
    /// and patterns are counted together, and shard channels separately.
    fn count(&self, topic: Topic) -> usize {
        let [channels, patterns, shard_channels] = &self.names;
        match topic {
            Topic::Channel | Topic::Pattern => channels.len() + patterns.len(),
            Topic::ShardChannel | Topic::Written | Topic::Awaited => shard_channels.len(),
        }
    }

    /// Subscribes to a channel or pattern, unless the connection already has. Fails if the name is invalid, or if all
    /// names together would exceed their size limit.
    fn add(&mut self, topic: Topic, name: &Bytes) -> Result<(), ErrorReply> {
        check_channel(name)?;
        if self.names(topic).contains(name) {
            return Ok(());
        }

        let bytes = self.name_bytes + name.len() + NAME_OVERHEAD_BYTES;
        if bytes > NAMES_BYTES_MAX {
            return Err(ErrorReply::new(format!(
                "ERR the names that a connection subscribes to are limited to {NAMES_BYTES_MAX} bytes in total"
            )));
        }

        self.names(topic).insert(name.clone());
        self.node.pubsub().subscribe(topic, name, self.id, Arc::clone(&self.receiver) as _);
        self.report_subscriptions(bytes);
        Ok(())
    }

    fn remove(&mut self, topic: Topic, name: &Bytes) {
        if self.names(topic).remove(name) {
            self.node.pubsub().unsubscribe(topic, name, self.id);
            self.report_subscriptions(self.name_bytes.saturating_sub(name.len() + NAME_OVERHEAD_BYTES));
        }
    }

    /// Reports the size and the number of the subscriptions to the mailbox and to the client's counters.
    fn report_subscriptions(&mut self, name_bytes: usize) {
        self.name_bytes = name_bytes;
        self.receiver.mailbox.set_name_bytes(name_bytes);
        for (count, names) in self.receiver.client.subscriptions.iter().zip(&self.names) {
            count.store(names.len(), Relaxed);
        }
    }
}

impl Drop for Subscriptions {
    fn drop(&mut self) {
        for topic in TOPICS {
            for name in std::mem::take(self.names(topic)) {
                self.node.pubsub().unsubscribe(topic, &name, self.id);
            }
        }
        self.report_subscriptions(0);
    }
}

fn kind_of(topic: Topic, subscribes: bool) -> &'static str {
    match (topic, subscribes) {
        (Topic::Channel, true) => "subscribe",
        (Topic::Channel, false) => "unsubscribe",
        (Topic::Pattern, true) => "psubscribe",
        (Topic::Pattern, false) => "punsubscribe",
        (Topic::ShardChannel | Topic::Written | Topic::Awaited, true) => "ssubscribe",
        (Topic::ShardChannel | Topic::Written | Topic::Awaited, false) => "sunsubscribe",
    }
}

/// Refuses commands that a RESP2 subscriber may not send, because it could not tell their replies
/// from messages.
pub(crate) fn check_subscriber_command(spec: &CommandSpec) -> Result<(), ErrorReply> {
    let is_allowed = match spec.run {
        Run::Session(SessionCommand::Quit | SessionCommand::Reset) => true,
        Run::Session(command) => is_subscribing(command),
        _ => spec.name == "ping",
    };
    if is_allowed {
        return Ok(());
    }

    Err(ErrorReply::new(format!(
        "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
        spec.name
    )))
}

/// The reply to `PING` for a RESP2 subscriber, in the form of a message.
pub(crate) fn ping(args: Args<'_>) -> Reply {
    Reply::Array(vec![Reply::text("pong"), args.get(1).map_or_else(|| Reply::text(""), Reply::bulk)])
}

/// `PUBLISH` and `SPUBLISH`: the message is sent together with the reply.
pub(crate) fn publish(pubsub: &PubSub, command: SessionCommand, args: Args<'_>) -> Result<Reply, ErrorReply> {
    let publication = Publication::of(command, args)?;
    let receivers = pubsub.receivers(&publication);
    let messages = if receivers > 0 { vec![publication] } else { Vec::new() };
    Ok(Reply::Integer(receivers).publishing(messages))
}

/// Executes a `PUBSUB` subcommand, which lists channels or counts subscribers or patterns in the whole cluster. Redis
/// Cluster clients add up the replies of all nodes, so they get only this node's subscriptions.
pub(crate) fn introspect(
    pubsub: &PubSub,
    endpoint: Endpoint,
    command: SessionCommand,
    args: Args<'_>,
) -> Reply {
    use SessionCommand as C;
    let is_local = endpoint == Endpoint::RespCluster;
    let subscribed = |topic| if is_local { pubsub.own_names(topic) } else { pubsub.names(topic) };
    let subscribers = |topic, name: &[u8]| {
        if is_local {
            Reply::count(pubsub.own_subscribers(topic, name))
        } else {
            Reply::Integer(pubsub.subscribers(topic, name))
        }
    };

    let names = |topic| {
        let is_listed =
            |name: &Bytes| args.get(2).is_none_or(|pattern| glob_match(pattern, name, Case::Exact));
        Reply::Array(subscribed(topic).into_iter().filter(is_listed).map(Reply::Bulk).collect())
    };
    let numbers = |topic| {
        let number = |name: &&[u8]| [Reply::bulk(name), subscribers(topic, name)];
        Reply::Array(args.from(2).iter().flat_map(number).collect())
    };

    match command {
        C::PubSubChannels => names(Topic::Channel),
        C::PubSubShardChannels => names(Topic::ShardChannel),
        C::PubSubNumSub => numbers(Topic::Channel),
        C::PubSubShardNumSub => numbers(Topic::ShardChannel),
        _ => Reply::count(subscribed(Topic::Pattern).len()),
    }
}
