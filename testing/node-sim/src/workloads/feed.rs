//! Follows the change feed.

use super::past::{current_cursor, read_at, start_history};
use super::workload::Workload;
use crate::checks::serializability::Fate;
use crate::clients::http::{Exchange, TIMEOUT};
use crate::clients::resp::{Command, Reply, is_refusal};
use crate::clients::{Client, words};
use crate::dice::Dice;
use crate::node::HTTP_PORT;
use serde_json::Value;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

const WRITERS: usize = 2;
const KEYS_PER_WRITER: usize = 4;
/// The prefix of each consumer. The last one reads server-sent events.
const PREFIXES: [&str; 3] = ["", "feed:0:", ""];
/// Small counts end replies in the middle of transactions.
const COUNTS: [usize; 5] = [1, 2, 7, 100, 10_000];
/// A stream of events is abandoned after this much silence, and resumed at another node.
const SILENCE_MAX: Duration = Duration::from_secs(1);

/// A write of a string, a deletion if there is no value, or a flush if there is no key.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Change {
    cursor: String,
    key: Option<String>,
    value: Option<String>,
}

#[derive(Clone, Default)]
struct Consumer {
    cursor: String,
    prefix: &'static str,
    received: Vec<Change>,
}

impl Consumer {
    /// Returns whether the call has succeeded without moving the cursor.
    async fn poll(&mut self, client: &mut Client<'_>, count: usize, options: Command) -> bool {
        let prefix = if self.prefix.is_empty() { Vec::new() } else { words!["PREFIX", self.prefix] };
        let command =
            [words!["CHANGES", self.cursor, "COUNT", count, "WITHVALUES"], prefix, options].concat();
        let Some(replies) = client.succeed(&[command]).await else { return false };
        let text = |reply: &Reply| reply.text().map(str::to_owned);
        let changes = replies[0].item(1).items();
        client
            .require(changes.len() <= count, || format!("COUNT {count} returned {} changes", changes.len()));
        self.received.extend(changes.iter().map(|change| Change {
            cursor: text(change.field("cursor")).unwrap_or_default(),
            key: text(change.field("key")),
            value: text(change.field("value")),
        }));
        let before = std::mem::replace(&mut self.cursor, text(replies[0].item(0)).unwrap_or_default());
        before == self.cursor
    }

    /// Reads to the end of the feed, which must be idle.
    async fn catch_up(mut self, client: &mut Client<'_>) -> Vec<Change> {
        while !self.poll(client, 10_000, Vec::new()).await {}
        self.received
    }

    /// Reads some events, and then drops the connection, usually with further ones in flight.
    async fn stream(&mut self, client: &mut Client<'_>) -> io::Result<()> {
        client.node = client.any_node();
        let world = &client.cluster.world;
        let request =
            format!("GET /v1/ns/{}/changes?values=true&limit={}", Feed::NAMESPACE, client.rng.pick(&COUNTS));
        let headers = format!("Accept: text/event-stream\r\nLast-Event-ID: {}\r\n", self.cursor);
        let opening = Exchange::begin(world, client.node.address(HTTP_PORT), &request, &headers, "");
        let mut exchange = world.timeout(TIMEOUT, opening).await.ok_or(io::ErrorKind::TimedOut)??;
        client.require([200, 503, 504].contains(&exchange.status), || {
            format!("a stream has the status {}", exchange.status)
        });
        for _ in 0..client.rng.pick(&[1, 3, 20, 100]) {
            let event = world
                .timeout(SILENCE_MAX, exchange.read_until("\n\n"))
                .await
                .ok_or(io::ErrorKind::TimedOut)??;
            let field =
                |name: &str| event.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
            let data: Value =
                field("data").and_then(|data| serde_json::from_str(data).ok()).unwrap_or_default();
            let text = |name: &str| data[name].as_str().map(str::to_owned);
            match field("event") {
                Some("error") => {
                    client.require(text("error").is_some_and(|error| is_refusal(&error)), || event.clone());
                }
                None if data.is_object() => {
                    self.received.push(Change {
                        cursor: text("cursor").unwrap_or_default(),
                        key: text("key"),
                        value: text("value"),
                    });
                }
                _ => {}
            }
            field("id").inspect(|id| (*id).clone_into(&mut self.cursor));
        }
        Ok(())
    }
}

/// One request, which gives all its keys one unique value. They are never written again if its fate is unknown.
#[derive(Debug, Clone)]
struct Write {
    keys: Vec<String>,
    value: String,
    fate: Fate,
    start: Duration,
    end: Duration,
}

pub(super) struct Feed {
    first_cursor: String,
    keys: [RefCell<Vec<String>>; WRITERS],
    writes: RefCell<Vec<Write>>,
    /// When each flush began and ended.
    flushes: RefCell<Vec<[Duration; 2]>>,
    consumers: [RefCell<Consumer>; PREFIXES.len()],
}

impl Feed {
    async fn write(&self, client: &mut Client<'_>, writer: usize) {
        let count = client.rng.usize(1..=3);
        let keys = client.rng.sample(&self.keys[writer].borrow(), count);
        let (value, start) = (client.unique(), client.now());
        let sets = keys.iter().map(|key| words!["SET", key, value]);
        let block = |end: &str| {
            [words!["MULTI"]].into_iter().chain(sets.clone()).chain([words![end]]).collect::<Vec<_>>()
        };
        let pairs = keys.iter().flat_map(|key| words![key, value]).collect();
        let fate = match client.rng.u8(..10) {
            0 => {
                client.attempt(&block("DISCARD")).await;
                Fate::Aborted
            }
            1..4 => Fate::of(Some(&[client.write_once(&block("EXEC")).await])),
            4 => {
                return drop(
                    client
                        .attempt(&[
                            words!["DEL", format!("feed:{writer}:deleted")],
                            words!["SET", format!("feed:{writer}:deleted"), ""],
                        ])
                        .await,
                );
            }
            _ => Fate::of(client.attempt(&[[words!["MSET"], pairs].concat()]).await.as_deref()),
        };
        // A write with an unknown outcome could be committed together with a later one, and replace its change.
        if fate == Fate::Unknown || client.rng.chance(0.05) {
            let mut own = self.keys[writer].borrow_mut();
            own.iter_mut()
                .filter(|key| keys.contains(key))
                .for_each(|key| *key = format!("feed:{writer}:{}", client.unique()));
        }
        self.writes.borrow_mut().push(Write { keys, value, fate, start, end: client.now() });
    }

    /// Checks that the feed has exactly the committed writes, and for each key in their order.
    fn check_writes(&self, client: &Client<'_>, feed: &[Change]) {
        let (writes, flushes) = (self.writes.borrow(), self.flushes.borrow());
        let by_value: BTreeMap<_, _> =
            writes.iter().enumerate().map(|(index, write)| (&write.value, index)).collect();
        let (mut latest, mut seen) = (BTreeMap::new(), vec![0; writes.len()]);
        for change in feed {
            let (Some(key), Some(value)) = (&change.key, &change.value) else { continue };
            let Some(&index) = by_value.get(value).filter(|&&index| writes[index].keys.contains(key)) else {
                client.require(value.is_empty(), || format!("no client has written {change:?}"));
                continue;
            };
            client.require(latest.insert(key, index) < Some(index), || {
                format!("{change:?} is repeated or out of order")
            });
            seen[index] += 1;
        }
        for (write, seen) in writes.iter().zip(seen) {
            // A flush in the same commit leaves no net result of the write.
            let meets_flush = flushes.iter().any(|[start, end]| *start <= write.end && write.start <= *end);
            let is_valid = match write.fate {
                Fate::Aborted => seen == 0,
                Fate::Committed => seen == write.keys.len() || meets_flush,
                Fate::Unknown => seen == 0 || seen == write.keys.len() || meets_flush,
            };
            client.require(is_valid, || format!("the feed has {seen} changes of {write:?}"));
        }
        let count = feed.iter().filter(|change| change.key.is_none()).count();
        client.require(count == flushes.len(), || {
            format!("the feed has {count} flushes instead of {}", flushes.len())
        });
    }

    /// Checks that the data as of a cursor is what the changes up to it have left.
    async fn check_data(client: &mut Client<'_>, cursor: &str, changes: &[Change]) {
        let mut expected = BTreeMap::new();
        for change in changes {
            match &change.key {
                Some(key) => _ = expected.insert(key, change.value.clone()),
                None => expected.values_mut().for_each(|value| *value = None),
            }
        }
        let command = [words!["MGET", "absent"], expected.keys().map(|&key| key.clone()).collect()].concat();
        let found = read_at(client, cursor, &[command]).await;
        let is_equal = found == Reply::from_iter([None].into_iter().chain(expected.values().cloned()));
        client.require(is_equal, || {
            format!("as of {cursor} the values are {found:?}, but the feed has {expected:?}")
        });
    }
}

impl Workload for Feed {
    const ACTORS: usize = WRITERS + PREFIXES.len();
    const PAUSE: [f64; 2] = [0.0, 0.3];
    const NAMESPACE: &str = "4";

    async fn prepare(client: &mut Client<'_>) -> Feed {
        client
            .retry(&[words!["NAMESPACE", "SET", Self::NAMESPACE, "groups", client.cluster.setup.groups]])
            .await;
        let cursor = start_history(client).await;
        let keys = |writer| {
            RefCell::new((0..KEYS_PER_WRITER).map(|number| format!("feed:{writer}:{number}")).collect())
        };
        Feed {
            keys: std::array::from_fn(keys),
            writes: RefCell::default(),
            flushes: RefCell::default(),
            consumers: PREFIXES.map(|prefix| {
                RefCell::new(Consumer { cursor: cursor.clone(), prefix, received: Vec::new() })
            }),
            first_cursor: cursor,
        }
    }

    async fn step(&self, client: &mut Client<'_>, actor: usize) {
        let Some(index) = actor.checked_sub(WRITERS) else {
            if actor > 0 || !client.rng.chance(0.02) {
                return self.write(client, actor).await;
            }
            let start = client.now();
            client.write_once(&[words!["FLUSHDB"]]).await;
            return self.flushes.borrow_mut().push([start, client.now()]);
        };
        let mut consumer = self.consumers[index].take();
        if index + 1 < PREFIXES.len() {
            let (count, block) = (
                client.rng.pick(&COUNTS),
                client.rng.pick(&[Vec::new(), words!["BLOCK", 1], words!["BLOCK", 300]]),
            );
            consumer.poll(client, count, block).await;
        } else {
            // The next step resumes a stream that has failed.
            let _ = consumer.stream(client).await;
        }
        self.consumers[index].replace(consumer);
    }

    async fn check(&self, client: &mut Client<'_>) {
        let feed =
            Consumer { cursor: self.first_cursor.clone(), ..Consumer::default() }.catch_up(client).await;
        self.check_writes(client, &feed);
        for consumer in self.consumers.iter().map(RefCell::take) {
            let prefix = consumer.prefix;
            let wanted =
                feed.iter().filter(|change| change.key.as_ref().is_none_or(|key| key.starts_with(prefix)));
            let wanted: Vec<_> = wanted.cloned().collect();
            let received = consumer.catch_up(client).await;
            let same =
                wanted.iter().zip(&received).take_while(|(wanted, received)| wanted == received).count();
            let (wanted, received) = (wanted.get(same), received.get(same));
            client.require(wanted == received, || {
                format!("the consumer of {prefix:?} got {received:?} instead of {wanted:?}")
            });
        }
        let cursor = current_cursor(client).await;
        Feed::check_data(client, &cursor, &feed).await;
    }
}
