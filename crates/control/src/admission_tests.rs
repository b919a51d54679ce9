use super::super::map::{NodeInfo, NodeRow, NodeState};
use super::super::message::LastSeenProcess;
use super::super::network::{LinkError, Pending};
use super::*;
use bytes::Bytes;

const ME: StoreId = StoreId(1);
const SECOND: u64 = 1_000_000;

/// A transport that sends nothing, because the tests supply the replies.
struct NoLinks;

impl Links for NoLinks {
    fn send(&self, _: StoreId, _: Bytes) {}

    fn call(&self, _: StoreId, _: Bytes, _: Duration) -> Pending<Result<Bytes, LinkError>> {
        Box::pin(async { Err(LinkError::NotSent("not there".into())) })
    }

    fn ask(&self, _: &str, _: Bytes, _: Duration) -> Pending<Result<Bytes, LinkError>> {
        self.call(ME, Bytes::new(), Duration::ZERO)
    }

    fn is_up(&self, _: StoreId) -> bool {
        false
    }

    fn round_trip_micros(&self, _: StoreId) -> u64 {
        0
    }

    fn set_peers(&self, _: &[(StoreId, String)]) {}

    fn set_left(&self, _: BTreeSet<StoreId>) {}

    fn set_cluster(&self, _: super::super::ClusterId, _: u64) {}
}

fn says(by: u64, heard: Option<(u64, bool)>) -> StoreUsage {
    let heard = heard.map(|(silent_micros, is_connected)| LastSeenProcess {
        name: "n1".into(),
        peer: "a:1".into(),
        silent_micros,
        is_connected,
    });
    StoreUsage { heard, ..StoreUsage::unknown(StoreId(by)) }
}

/// Returns the verdict of the startup check that the store is not in use elsewhere, for a node in a cluster
/// of three voters that has received `answers` after `waited` microseconds.
fn judged(lives: &Lives, answers: &[StoreUsage], waited: u64) -> Verdict {
    let row = |store: u64| {
        let info = NodeInfo { peer: format!("n{store}:1"), ..NodeInfo::default() };
        (StoreId(store), NodeRow { info, slot: 0, state: NodeState::Up })
    };
    let map = Map {
        version: 1,
        nodes: (1..=3).map(row).collect(),
        voters: (1..=3).map(StoreId).collect(),
        ..Map::default()
    };
    let admission = Admission {
        synced: 0,
        committed: None,
        me: ME,
        peer: "n1:1",
        lives,
        map: &map,
        replaces: false,
        given: &[],
        links: &(Arc::new(NoLinks) as _),
        clock: &kvorum_engine::Parts::real().clock,
    };
    admission.judge(answers, waited)
}

fn lives(is_copy: bool, is_whole: bool) -> Lives {
    let mut lives = Lives::of(9);
    (lives.is_copy, lives.is_whole) = (is_copy, is_whole);
    lives
}

#[test]
fn a_node_that_was_killed_starts_again_at_once() {
    let here = lives(false, false);
    assert_eq!(judged(&here, &[], 0), Verdict::Enter, "no node answers: all of them may start");
    let ended = [says(2, Some((40_000, false))), says(3, None)];
    assert_eq!(judged(&here, &ended, 0), Verdict::Enter, "its connections have ended with it");
    let cut = [says(2, Some((FRESH_MICROS, true)))];
    assert_eq!(judged(&here, &cut, 0), Verdict::Enter, "its machine died: nothing says so but silence");
}

#[test]
fn a_store_that_still_sends_heartbeats_is_in_use() {
    let fresh = [says(2, Some((40_000, true)))];
    for lives in [lives(false, false), lives(true, true)] {
        assert!(matches!(judged(&lives, &fresh, 0), Verdict::Wait(_)), "heartbeats may have been in flight");
        assert!(matches!(judged(&lives, &fresh, RUNNING_AFTER_MICROS), Verdict::InUse(_)));
    }
    let itself = [says(1, Some((40_000, true)))];
    assert!(matches!(judged(&lives(false, false), &itself, 0), Verdict::InUse(_)), "it answers itself");
}

#[test]
fn a_superseded_directory_never_joins_whichever_nodes_reply() {
    let overtaken = StoreUsage { is_overtaken: true, ..says(2, None) };
    assert_eq!(judged(&lives(false, false), &[says(3, None), overtaken], 0), Verdict::Overtaken);
}

#[test]
fn a_copy_waits_until_a_majority_confirms_that_the_original_is_silent() {
    let (both, one) = ([says(2, None), says(3, None)], [says(2, None)]);
    let whole = lives(true, true);
    assert!(matches!(judged(&whole, &both, 9 * SECOND), Verdict::Wait(_)), "the first one may start again");
    assert_eq!(judged(&whole, &both, 10 * SECOND), Verdict::Enter);
    assert!(
        matches!(judged(&whole, &one, 10 * SECOND), Verdict::Wait(_)),
        "the first may work with the other"
    );
    let lately = [says(2, Some((9 * SECOND, false))), says(3, None)];
    assert!(matches!(judged(&whole, &lately, 60 * SECOND), Verdict::Wait(_)));
    // The copy was made while the store was in use, so it lacks the writes acknowledged afterwards.
    assert!(matches!(judged(&lives(true, false), &both, 599 * SECOND), Verdict::Wait(_)));
    assert_eq!(judged(&lives(true, false), &[], 600 * SECOND), Verdict::Enter);
}
