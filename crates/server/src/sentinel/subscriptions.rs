//! The subscriptions of a connection to Sentinel's channels, which are separate from those of `PUBLISH`.

use super::events::Event;
use bytes::Bytes;
use kvorum_model::{ErrorReply, Reply, SessionCommand, pattern_matches};
use std::collections::BTreeSet;

/// Limits for the subscriptions of one connection. Sentinel has only a few dozen channels.
const SUBSCRIPTIONS_MAX: usize = 128;
const NAME_BYTES_MAX: usize = 256;

/// The parts of a push message.
pub(super) type Push = Vec<Reply>;

#[derive(Default)]
pub(super) struct Subscriptions {
    channels: BTreeSet<Bytes>,
    patterns: BTreeSet<Bytes>,
}

impl Subscriptions {
    pub(super) fn len(&self) -> usize {
        self.channels.len() + self.patterns.len()
    }

    /// Executes `SUBSCRIBE`, `UNSUBSCRIBE` or their forms for patterns, and returns the confirmations. As in Redis,
    /// unsubscribing without `names` ends all subscriptions of that kind, and confirms a nil name if there are none.
    pub(super) fn change(
        &mut self,
        command: SessionCommand,
        names: &[&[u8]],
    ) -> Result<Vec<Push>, ErrorReply> {
        let (kind, is_pattern, adds) = match command {
            SessionCommand::Subscribe => ("subscribe", false, true),
            SessionCommand::PSubscribe => ("psubscribe", true, true),
            SessionCommand::Unsubscribe => ("unsubscribe", false, false),
            _ => ("punsubscribe", true, false),
        };

        let is_too_long = names.iter().any(|name| name.len() > NAME_BYTES_MAX);
        if adds && (is_too_long || self.len() + names.len() > SUBSCRIPTIONS_MAX) {
            return Err(ErrorReply::new(format!(
                "ERR a Sentinel connection can have {SUBSCRIPTIONS_MAX} subscriptions of up to {NAME_BYTES_MAX} bytes"
            )));
        }

        let mut count = self.len();
        let set = if is_pattern { &mut self.patterns } else { &mut self.channels };
        let names: Vec<Bytes> = match names {
            [] => set.iter().cloned().collect(),
            names => names.iter().map(|name| Bytes::copy_from_slice(name)).collect(),
        };

        let confirm =
            |name, count| vec![Reply::text(kind), name, Reply::Integer(i64::try_from(count).unwrap_or(0))];
        if names.is_empty() {
            return Ok(vec![confirm(Reply::Nil, count)]);
        }

        let change = |name: Bytes| {
            if adds {
                count += usize::from(set.insert(name.clone()));
            } else {
                count -= usize::from(set.remove(&name));
            }
            confirm(Reply::Bulk(name), count)
        };
        Ok(names.into_iter().map(change).collect())
    }

    /// Returns the messages that deliver an event: one for its channel, and one for each matching pattern.
    pub(super) fn messages(&self, event: &Event) -> Vec<Push> {
        let content = || [Reply::text(event.channel), Reply::bulk(&event.text)];
        let channel = event.channel.as_bytes();

        let direct = self.channels.contains(channel).then(|| vec![Reply::text("message")]);
        let patterns = self.patterns.iter().filter(|pattern| pattern_matches(pattern, channel));
        let beginnings = patterns.map(|pattern| vec![Reply::text("pmessage"), Reply::Bulk(pattern.clone())]);
        direct
            .into_iter()
            .chain(beginnings)
            .map(|beginning| beginning.into_iter().chain(content()).collect())
            .collect()
    }
}
