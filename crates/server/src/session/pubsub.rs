//! The subscriptions of a connection, and the replies to `PUBLISH` and `PUBSUB`.

use crate::mailbox::Mailbox;
use bytes::Bytes;
use kvorum_model::{
    Args, Case, CommandSpec, ErrorReply, Publication, Reply, Run, SessionCommand, check_channel, glob_match,
};
use kvorum_node::{Node, PubSub, Topic};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// Limit for the names to which a connection subscribes, in bytes.
const NAMES_BYTES_MAX: usize = 16 << 20;

/// Estimated overhead of a name in bytes.
const NAME_OVERHEAD_BYTES: usize = 256;

const TOPICS: [Topic; 3] = [Topic::Channel, Topic::Pattern, Topic::ShardChannel];

/// Numbers of subscriptions to channels, patterns and shard channels, shared with `CLIENT LIST`.
pub(crate) type Counts = Arc<[AtomicUsize; 3]>;

/// The subscriptions of a connection; they end on drop.
pub(super) struct Subscriptions {
    node: Node,
    /// The id of the connection.
    id: u64,
    counts: Counts,
    mailbox: Arc<Mailbox>,
    names: [BTreeSet<Bytes>; 3],
    name_bytes: usize,
}

/// The confirmation of one name in a command that subscribes or unsubscribes.
pub(crate) struct Confirmation {
    /// The name of the command.
    pub(crate) kind: &'static str,
    /// `None` if the client unsubscribes from everything and has no subscription.
    pub(crate) name: Option<Bytes>,
    /// Remaining subscriptions: to channels and patterns, or to shard channels.
    pub(crate) count: usize,
}

/// The kind of topic of a command, and whether it subscribes.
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
    /// Creates an empty set of subscriptions for the connection with this `id`.
    pub(super) fn new(node: Node, id: u64, counts: Counts, mailbox: Arc<Mailbox>) -> Subscriptions {
        Subscriptions { node, id, counts, mailbox, names: Default::default(), name_bytes: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.names.iter().all(BTreeSet::is_empty)
    }

    /// Subscribes or unsubscribes. Returns a confirmation for each name, and the error that ended
    /// the command, if any.
    pub(super) fn change(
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
            match subscribes {
                true => {
                    if let Err(error) = self.add(topic, &name) {
                        return (confirmations, Some(error));
                    }
                }
                false => self.remove(topic, &name),
            }
            confirmations.push(Confirmation { kind, name: Some(name), count: self.count(topic) });
        }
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
            // Only nodes subscribe to written keys; clients do not.
            Topic::ShardChannel | Topic::Written | Topic::Awaited => shard_channels,
        }
    }

    /// The number of subscriptions in a confirmation.
    fn count(&self, topic: Topic) -> usize {
        let [channels, patterns, shard_channels] = &self.names;
        match topic {
            Topic::Channel | Topic::Pattern => channels.len() + patterns.len(),
            Topic::ShardChannel | Topic::Written | Topic::Awaited => shard_channels.len(),
        }
    }

    fn add(&mut self, topic: Topic, name: &Bytes) -> Result<(), ErrorReply> {
        check_channel(name)?;
        if self.names(topic).contains(name) {
            return Ok(());
        }
        let bytes = self.name_bytes + name.len() + NAME_OVERHEAD_BYTES;
        if bytes > NAMES_BYTES_MAX {
            return Err(ErrorReply::new(format!(
                "ERR the names that a connection subscribes to take {NAMES_BYTES_MAX} bytes at most"
            )));
        }
        self.names(topic).insert(name.clone());
        self.node.pubsub().subscribe(topic, name, self.id, Arc::clone(&self.mailbox) as _);
        self.changed(bytes);
        Ok(())
    }

    fn remove(&mut self, topic: Topic, name: &Bytes) {
        if self.names(topic).remove(name) {
            self.node.pubsub().unsubscribe(topic, name, self.id);
            self.changed(self.name_bytes.saturating_sub(name.len() + NAME_OVERHEAD_BYTES));
        }
    }

    fn changed(&mut self, name_bytes: usize) {
        self.name_bytes = name_bytes;
        self.mailbox.set_name_bytes(name_bytes);
        for (count, names) in self.counts.iter().zip(&self.names) {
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
        self.changed(0);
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
pub(super) fn check_listening(spec: &CommandSpec) -> Result<(), ErrorReply> {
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
pub(super) fn ping(args: Args<'_>) -> Reply {
    Reply::Array(vec![Reply::text("pong"), args.get(1).map_or_else(|| Reply::text(""), Reply::bulk)])
}

/// `PUBLISH` and `SPUBLISH`: the message is sent together with the reply.
pub(super) fn publish(pubsub: &PubSub, command: SessionCommand, args: Args<'_>) -> Result<Reply, ErrorReply> {
    let publication = Publication::of(command, args)?;
    let receivers = pubsub.receivers(&publication);
    let messages = if receivers > 0 { vec![publication] } else { Vec::new() };
    Ok(Reply::Integer(receivers).publishing(messages))
}

/// `PUBSUB …`.
pub(super) fn tell(pubsub: &PubSub, command: SessionCommand, args: Args<'_>) -> Reply {
    use SessionCommand as C;
    let names = |topic| {
        let fits = |name: &Bytes| args.get(2).is_none_or(|pattern| glob_match(pattern, name, Case::Exact));
        Reply::Array(pubsub.names(topic).into_iter().filter(fits).map(Reply::Bulk).collect())
    };
    let numbers = |topic| {
        let number = |name: &&[u8]| [Reply::bulk(name), Reply::Integer(pubsub.subscribers(topic, name))];
        Reply::Array(args.from(2).iter().flat_map(number).collect())
    };
    match command {
        C::PubSubChannels => names(Topic::Channel),
        C::PubSubShardChannels => names(Topic::ShardChannel),
        C::PubSubNumSub => numbers(Topic::Channel),
        C::PubSubShardNumSub => numbers(Topic::ShardChannel),
        _ => Reply::count(pubsub.names(Topic::Pattern).len()),
    }
}
