//! Runs cases on a path, and collects all that a client can observe.

use super::cases::Case;
use super::fixtures::{Fixture, reads_of};
use super::grammar::{SCRIPT, Words, words};
use super::places::{Nodes, Path};
use super::values::{Values, is_error, pipeline, receive};
use super::ways::{MARKERS, Sender};
use crate::client::Client;
use kvorum_node::ExecutionPath;
use std::collections::BTreeMap;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Outcome {
    pub(super) reply: Values,
    /// The reply to the retry of a write, or else the first reply again.
    pub(super) retry: Values,
    /// The events of each key.
    pub(super) events: Vec<Values>,
    /// The type, the content and the expiry times of each key afterwards.
    pub(super) stored: Vec<Values>,
}

pub(super) fn observe(
    nodes: &Nodes,
    namespace: &str,
    path: Path,
    cases: &[Case],
    mutation: Option<ExecutionPath>,
) -> Vec<Outcome> {
    let server = nodes.create(namespace, path);
    let mut client = server.connect();
    // Another node's `SCRIPT LOAD` would reach this one only if it answered within a second.
    succeed(&mut client, &[["SCRIPT", "LOAD", SCRIPT].map(Vec::from).into()]);
    let fixtures = Vec::from_iter(cases.iter().flat_map(|case| &case.fixtures));
    succeed(&mut client, &[words(&format!("SELECT {namespace}"))]);
    succeed(&mut client, &Vec::from_iter(fixtures.iter().flat_map(|fixture| fixture.commands())));
    succeed(&mut client, &MARKERS.map(|marker| words(&format!("SET {marker} 1"))));

    let mut sender = Sender::new(server, namespace, path.way);
    let mut listener = server.connect();
    let channels = format!("__keyspace@{namespace}__:");
    listener.call(&format!("PSUBSCRIBE {channels}*"));
    server.node.mutate_path(mutation);
    let replies = sender.send(cases, path.retries);
    let mut events = received_events(&mut listener, &mut client, &channels);
    let retries = if path.retries { sender.send(cases, true) } else { replies.clone() };
    for (key, again) in received_events(&mut listener, &mut client, &channels) {
        // A call that has written nothing is executed again, and misses the same keys.
        events.entry(key).or_default().extend(again.into_iter().filter(|event| event != "keymiss"));
    }
    server.node.mutate_path(None);
    drop(listener);

    let mut stored = stored_data(&mut client, &fixtures).into_iter();
    succeed(&mut client, &[words(&format!("NAMESPACE DROP {namespace}"))]);
    let outcomes = cases.iter().zip(replies).zip(retries).map(|((case, reply), retry)| Outcome {
        retry: if case.spec.is_write() { retry } else { reply.clone() },
        reply,
        events: case.fixtures.iter().map(|fixture| events.remove(&fixture.key).unwrap_or_default()).collect(),
        stored: stored.by_ref().take(case.fixtures.len()).collect(),
    });
    let outcomes = outcomes.collect();
    assert!(events.is_empty(), "{path:?} has published events for other keys: {events:?}");
    outcomes
}

fn succeed(client: &mut Client, commands: &[Words]) -> Vec<Values> {
    // A pipeline across groups gets no reply before its end. On a busy machine, a long one exceeds the client's timeout.
    let replies = Vec::from_iter(commands.chunks(32).flat_map(|chunk| pipeline(client, chunk)));
    for (command, reply) in commands.iter().zip(&replies) {
        assert!(!is_error(reply), "{}: {reply:?}", command.join(&b' ').escape_ascii());
    }
    replies
}

/// Returns the events that have been published so far, by key. Both clients must be connected to the sender's node.
fn received_events(
    listener: &mut Client,
    publisher: &mut Client,
    channels: &str,
) -> BTreeMap<String, Values> {
    assert_eq!(publisher.call(&format!("PUBLISH {channels} end")), ":1|");
    let mut events = BTreeMap::<_, Values>::new();
    loop {
        let [_, _, channel, event] = receive(listener).try_into().unwrap();
        match channel.strip_prefix(channels).unwrap() {
            "" => return events,
            key => events.entry(key.to_owned()).or_default().push(event),
        }
    }
}

fn stored_data(client: &mut Client, fixtures: &[&Fixture]) -> Vec<Values> {
    let keys = || fixtures.iter().map(|fixture| &fixture.key);
    let mut stored = succeed(client, &Vec::from_iter(keys().map(|key| words(&format!("TYPE {key}")))));
    let reads = Vec::from_iter(keys().zip(&stored).map(|(key, reply)| reads_of(key, &reply[0])));
    let mut replies = succeed(client, &reads.concat()).into_iter();
    for (values, reads) in stored.iter_mut().zip(reads) {
        values.extend(replies.by_ref().take(reads.len()).flatten());
    }
    stored
}
