use super::*;
use parking_lot::Mutex;

/// Records the messages it receives: pattern and content.
#[derive(Default)]
struct Recorder(Mutex<Vec<(Option<Bytes>, Bytes)>>);

impl Subscriber for Recorder {
    fn deliver(&self, publication: &Arc<Publication>, pattern: Option<&Bytes>) {
        self.0.lock().push((pattern.cloned(), publication.message.clone()));
    }
}

impl Recorder {
    fn take_messages(&self) -> Vec<String> {
        let line = |(pattern, message): (Option<Bytes>, Bytes)| {
            let pattern = pattern.map(|pattern| format!("{} ", pattern.escape_ascii())).unwrap_or_default();
            format!("{pattern}{}", message.escape_ascii())
        };
        std::mem::take(&mut *self.0.lock()).into_iter().map(line).collect()
    }
}

fn publication(channel: &'static str, message: &'static str) -> Publication {
    Publication { audience: Audience::Channel, channel: channel.into(), message: message.into() }
}

/// Two nodes that are connected without delay.
struct Pair {
    nodes: [PubSub; 2],
}

const STORES: [StoreId; 2] = [StoreId(10), StoreId(11)];

impl Pair {
    fn new() -> Pair {
        let pair = Pair { nodes: [PubSub::new(1), PubSub::new(1)] };
        pair.reach(true);
        pair
    }

    fn reach(&self, up: bool) {
        self.nodes[0].reach(STORES[1], up);
        self.nodes[1].reach(STORES[0], up);
    }

    /// Exchanges all pending parts of the subscription lists.
    fn exchange_lists(&self) {
        for (at, node) in self.nodes.iter().enumerate() {
            loop {
                let parts = node.parts();
                if parts.is_empty() {
                    break;
                }
                for part in parts {
                    let answer = self.nodes[1 - at].receive_list(STORES[at], part.body.clone());
                    node.confirm(&part, answer.is_ok(), |_, _, body| self.carry(at, &body));
                }
            }
        }
    }

    /// Delivers a message from node `at` to the other node.
    fn carry(&self, at: usize, body: &Bytes) -> Result<(), String> {
        self.nodes[1 - at].receive_message(body).map_err(|reason| panic!("{reason}"))
    }

    /// Publishes on node `at`. Returns the number of other nodes that the message was sent to.
    fn publish(&self, at: usize, publication: Publication) -> usize {
        let sent = Mutex::new(0);
        self.nodes[at].publish(&publication, None, |_, _, body| {
            *sent.lock() += 1;
            self.carry(at, &body)
        });
        self.nodes[at].deliver(publication);
        sent.into_inner()
    }
}

#[test]
fn a_message_reaches_channel_and_pattern_subscribers_but_not_shard_channels() {
    let (pubsub, recorder) = (PubSub::default(), Arc::new(Recorder::default()));
    for (topic, name) in [
        (Topic::Channel, "news.1"),
        (Topic::Pattern, "news.*"),
        (Topic::Pattern, "x"),
        (Topic::ShardChannel, "news.1"),
    ] {
        pubsub.subscribe(topic, &name.into(), 1, Arc::clone(&recorder) as _);
    }
    assert_eq!(pubsub.receivers(&publication("news.1", "a")), 2);
    pubsub.deliver(publication("news.1", "a"));
    assert_eq!(recorder.take_messages(), ["a", "news.* a"]);
    pubsub.deliver(Publication { audience: Audience::ShardChannel, ..publication("news.1", "b") });
    assert_eq!(recorder.take_messages(), ["b"]);
    pubsub.unsubscribe(Topic::Pattern, &"news.*".into(), 1);
    pubsub.deliver(publication("news.2", "c"));
    assert_eq!((recorder.take_messages(), pubsub.stats().patterns, pubsub.stats().lost), (Vec::new(), 1, 0));
}

#[test]
fn messages_are_sent_only_to_nodes_with_subscribers() {
    let (pair, recorder) = (Pair::new(), Arc::new(Recorder::default()));
    pair.nodes[1].subscribe(Topic::Channel, &"a".into(), 1, Arc::clone(&recorder) as _);
    assert_eq!(pair.publish(0, publication("a", "early")), 0, "no subscription was reported");
    pair.exchange_lists();
    assert_eq!(pair.nodes[0].receivers(&publication("a", "")), 1);
    assert_eq!(pair.nodes[0].names(Topic::Channel).len(), 1);
    assert_eq!([pair.publish(0, publication("a", "1")), pair.publish(0, publication("b", "2"))], [1, 0]);
    assert_eq!(recorder.take_messages(), ["1"]);
    pair.nodes[1].unsubscribe(Topic::Channel, &"a".into(), 1);
    pair.exchange_lists();
    assert_eq!(pair.publish(0, publication("a", "late")), 0);
}

#[test]
fn a_reconnected_node_receives_the_full_subscription_list() {
    let (pair, recorder) = (Pair::new(), Arc::new(Recorder::default()));
    for name in ["a", "b"] {
        pair.nodes[1].subscribe(Topic::Channel, &name.into(), 1, Arc::clone(&recorder) as _);
    }
    pair.exchange_lists();
    pair.reach(false);
    assert_eq!(pair.nodes[0].receivers(&publication("a", "")), 0, "it is out of reach");
    pair.nodes[1].unsubscribe(Topic::Channel, &"a".into(), 1);
    pair.nodes[1].subscribe(Topic::Channel, &"c".into(), 1, recorder);
    pair.reach(true);
    pair.exchange_lists();
    let names: Vec<Bytes> = pair.nodes[0].names(Topic::Channel).into_iter().collect();
    assert_eq!(names, ["b", "c"]);
}

/// Regression: the end of the previous session was reported after the new session had delivered its
/// subscription list. That list must not be discarded.
#[test]
fn a_subscription_list_survives_a_late_disconnect_notification() {
    let (pair, recorder) = (Pair::new(), Arc::new(Recorder::default()));
    pair.nodes[1].subscribe(Topic::Channel, &"a".into(), 1, recorder);
    pair.nodes[1].reach(STORES[0], false);
    pair.nodes[1].reach(STORES[0], true);
    pair.exchange_lists();
    pair.nodes[0].reach(STORES[1], false);
    pair.nodes[0].reach(STORES[1], true);
    assert_eq!(pair.nodes[0].receivers(&publication("a", "")), 1);
}

#[tokio::test(start_paused = true)]
async fn no_subscriber_waits_for_a_node_that_refuses_its_list() {
    let (pubsub, recorder) = (PubSub::new(1), Arc::new(Recorder::default()));
    pubsub.reach(STORES[1], true);
    pubsub.subscribe(Topic::Channel, &"a".into(), 1, recorder);
    let begun = tokio::time::Instant::now();
    let refuses = async {
        for part in pubsub.parts() {
            pubsub.confirm(&part, false, |_, _, _| Ok::<(), String>(()));
        }
    };
    tokio::join!(pubsub.known(), refuses);
    assert_eq!(begun.elapsed(), std::time::Duration::ZERO);
    assert!(pubsub.parts().is_empty(), "it is left alone for a while");
    pubsub.retry_refused();
    assert_eq!(pubsub.parts().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_subscription_waits_for_the_other_nodes_with_a_timeout() {
    let (pair, recorder) = (Pair::new(), Arc::new(Recorder::default()));
    pair.nodes[0].subscribe(Topic::Channel, &"a".into(), 1, recorder);
    let begun = tokio::time::Instant::now();
    pair.nodes[0].known().await;
    assert_eq!(begun.elapsed().as_secs(), 1, "the other one hears nothing");
    tokio::join!(pair.nodes[0].known(), async { pair.exchange_lists() });
    assert_eq!(begun.elapsed().as_secs(), 1);
}

/// Returns two nodes. The second one listens to `requests`, and the first one has just subscribed to `replies`.
fn with_unconfirmed_subscription() -> (Pair, Arc<Recorder>) {
    let (pair, server) = (Pair::new(), Arc::new(Recorder::default()));
    pair.nodes[1].subscribe(Topic::Channel, &"requests".into(), 1, Arc::clone(&server) as _);
    pair.exchange_lists();
    pair.nodes[0].subscribe(Topic::Channel, &"replies".into(), 1, Arc::new(Recorder::default()));
    (pair, server)
}

/// Regression: socket.io announces that a client has joined a room without waiting for its subscription to
/// the room's channel. The announcement arrived first, and the next message to the room was dropped.
#[test]
fn a_message_does_not_overtake_an_earlier_subscription_of_its_node() {
    let (pair, server) = with_unconfirmed_subscription();
    pair.publish(0, publication("requests", "1"));
    let [part] = &pair.nodes[0].parts()[..] else { panic!("one update is due") };
    pair.nodes[0].subscribe(Topic::Pattern, &"other*".into(), 1, Arc::new(Recorder::default()));
    pair.publish(0, publication("requests", "2"));
    assert!(server.take_messages().is_empty());

    let answer = pair.nodes[1].receive_list(STORES[0], part.body.clone()).is_ok();
    pair.nodes[0].confirm(part, answer, |_, _, body| pair.carry(0, &body));
    pair.publish(0, publication("requests", "3"));
    assert_eq!(server.take_messages(), ["1"], "a message does not wait for later subscriptions");
    pair.exchange_lists();
    assert_eq!(server.take_messages(), ["2", "3"]);

    pair.nodes[0].subscribe(Topic::Channel, &"replies".into(), 2, Arc::new(Recorder::default()));
    pair.nodes[0].unsubscribe(Topic::Pattern, &"other*".into(), 1);
    assert_eq!(pair.publish(0, publication("requests", "4")), 1, "only a new name delays messages");
}

#[test]
fn held_messages_are_sent_if_the_subscription_is_not_confirmed() {
    let (pair, server) = with_unconfirmed_subscription();
    pair.publish(0, publication("requests", "1"));
    for part in pair.nodes[0].parts() {
        pair.nodes[0].confirm(&part, false, |_, _, body| pair.carry(0, &body));
    }
    pair.publish(0, publication("requests", "2"));
    assert_eq!(server.take_messages(), ["1", "2"]);
}

#[test]
fn held_messages_are_sent_in_order_when_they_exceed_their_limit() {
    let (pair, server) = with_unconfirmed_subscription();
    let large = "x".repeat(1 << 20);
    pair.publish(0, publication("requests", "small"));
    pair.publish(0, Publication { message: large.clone().into(), ..publication("requests", "") });
    assert!(server.take_messages() == ["small", &large]);
}

#[test]
fn held_messages_are_lost_only_with_their_connection() {
    let (pair, server) = with_unconfirmed_subscription();
    pair.publish(0, publication("requests", "1"));
    pair.reach(true);
    pair.exchange_lists();
    assert_eq!((server.take_messages(), pair.nodes[0].stats().lost), (vec!["1".to_owned()], 0));

    pair.nodes[0].subscribe(Topic::Channel, &"other".into(), 1, Arc::new(Recorder::default()));
    pair.publish(0, publication("requests", "2"));
    pair.reach(false);
    assert_eq!(pair.nodes[0].stats().lost, 1);
}
