//! The kinds of subscriptions, and a map keyed by the subscribed channels and patterns.

use bytes::Bytes;
use kvorum_model::{Audience, Case, Publication, glob_match};
use std::collections::HashMap;

/// The kind of a subscription.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Topic {
    /// A channel.
    Channel,
    /// All channels whose names match a pattern.
    Pattern,
    /// A shard channel: a separate set of names, which patterns do not match.
    ShardChannel,
    /// A node's subscription to all written keys. It has an empty name and exists while the node has clients
    /// that use client-side caching.
    Written,
    /// A node's subscription to writes of lists and sorted sets. It has an empty name and exists while the
    /// node has clients that are blocked waiting for elements.
    Awaited,
}

impl Topic {
    pub(super) const ALL: [Topic; 5] =
        [Topic::Channel, Topic::Pattern, Topic::ShardChannel, Topic::Written, Topic::Awaited];

    /// Returns whether only nodes subscribe to this topic, and no clients.
    pub(super) fn is_internal(self) -> bool {
        matches!(self, Topic::Written | Topic::Awaited)
    }
}

/// A value per name. The names come from clients, so the maps use the standard hasher, which
/// withstands chosen collisions.
#[derive(Debug)]
pub(super) struct Names<T>([HashMap<Bytes, T>; 5]);

impl<T> Default for Names<T> {
    fn default() -> Names<T> {
        Names(std::array::from_fn(|_| HashMap::new()))
    }
}

impl<T> Names<T> {
    pub(super) fn of(&self, topic: Topic) -> &HashMap<Bytes, T> {
        let [channels, patterns, shard_channels, written, awaited] = &self.0;
        match topic {
            Topic::Channel => channels,
            Topic::Pattern => patterns,
            Topic::ShardChannel => shard_channels,
            Topic::Written => written,
            Topic::Awaited => awaited,
        }
    }

    pub(super) fn of_mut(&mut self, topic: Topic) -> &mut HashMap<Bytes, T> {
        let [channels, patterns, shard_channels, written, awaited] = &mut self.0;
        match topic {
            Topic::Channel => channels,
            Topic::Pattern => patterns,
            Topic::ShardChannel => shard_channels,
            Topic::Written => written,
            Topic::Awaited => awaited,
        }
    }

    /// Returns all names.
    pub(super) fn all(&self) -> impl Iterator<Item = (Topic, &Bytes)> {
        Topic::ALL.into_iter().flat_map(|topic| self.of(topic).keys().map(move |name| (topic, name)))
    }

    /// Returns the values of the names that match a message, each with its pattern if the name is a pattern.
    pub(super) fn reached_by<'n>(
        &'n self,
        publication: &'n Publication,
    ) -> impl Iterator<Item = (Option<&'n Bytes>, &'n T)> {
        let (topic, name) = match publication.audience {
            Audience::Channel => (Topic::Channel, publication.channel.as_ref()),
            Audience::ShardChannel => (Topic::ShardChannel, publication.channel.as_ref()),
            Audience::Caches => (Topic::Written, &b""[..]),
        };

        let exact = self.of(topic).get(name).map(|value| (None, value));
        // The invalidation of a written key also reaches the nodes whose clients wait for elements.
        let awaited = if topic == Topic::Written { self.of(Topic::Awaited).get(name) } else { None };
        let exact = exact.into_iter().chain(awaited.map(|value| (None, value)));

        // Patterns match only ordinary channels.
        let patterns = (topic == Topic::Channel).then(|| self.of(Topic::Pattern));
        let is_match = |pattern: &Bytes| glob_match(pattern, &publication.channel, Case::Exact);
        let matching = patterns.into_iter().flatten().filter(move |(pattern, _)| is_match(pattern));
        exact.chain(matching.map(|(pattern, value)| (Some(pattern), value)))
    }
}
