//! Decides from the replies of the listed peers whether to wait, join a cluster or found one, and which node
//! founds it. Uses no clock and no I/O.

use crate::map::{ClusterId, NodeInfo};
use crate::message::{BootstrapState, Introduction};
use kvorum_sync::StoreId;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of voters.
pub(super) const VOTERS_MAX: usize = 5;

/// Returns the id of the cluster founded by these stores.
pub fn cluster_of(stores: impl Iterator<Item = StoreId>) -> ClusterId {
    let stores: BTreeSet<StoreId> = stores.collect();
    let bytes: Vec<u8> = stores.iter().flat_map(|store| store.0.to_le_bytes()).collect();
    // Never zero, which means no cluster.
    ClusterId(xxhash_rust::xxh3::xxh3_128(&bytes).max(1))
}

/// The next step of a node that is waiting for its peers.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum DiscoveryStep {
    /// Some peers have not replied, or were started with a different list. Holds a message for the operator.
    Wait(String),
    /// These addresses belong to a cluster.
    Join(Vec<String>),
    /// No peer belongs to a cluster yet. `first` is the one that initializes the log.
    Ready { nodes: BTreeMap<StoreId, NodeInfo>, first: Option<StoreId> },
}

/// Decides how a node without a cluster proceeds, from the replies of all listed `peers`, including its own. It joins
/// if any of them is a member of a cluster. Otherwise a cluster can be founded once all have replied that they are new,
/// are distinct nodes, and were started with the same list.
pub(super) fn judge(peers: &[String], answers: &[(String, Option<Introduction>)]) -> DiscoveryStep {
    let is_member = |answer: &Introduction| matches!(answer.state, BootstrapState::Member { .. });
    let members = answers.iter().filter(|(_, answer)| answer.as_ref().is_some_and(is_member));
    let members: Vec<String> = members.map(|(address, _)| address.clone()).collect();
    if !members.is_empty() {
        return DiscoveryStep::Join(members);
    }

    let mut nodes = BTreeMap::new();
    let mut first: Option<StoreId> = None;
    let mut missing = Vec::new();
    for (address, answer) in answers {
        let Some(Introduction { store, info, state: BootstrapState::New { peers: theirs, voted } }) = answer
        else {
            missing.push(address.as_str());
            continue;
        };
        if theirs != peers {
            return DiscoveryStep::Wait(format!(
                "the node at {address} was started with different peers ({}): pass the same list to all nodes",
                theirs.join(", ")
            ));
        }

        // The lowest store id initializes the log, but openraft cannot do that on a node that has voted.
        if !voted {
            first = Some(first.map_or(*store, |first| first.min(*store)));
        }
        nodes.insert(*store, info.clone());
    }

    if !missing.is_empty() {
        return DiscoveryStep::Wait(format!("waiting for {}", missing.join(", ")));
    }
    let names: BTreeSet<&str> = nodes.values().map(|info| info.name.as_str()).collect();
    if nodes.len() < answers.len() || names.len() < nodes.len() {
        return DiscoveryStep::Wait("two of the peers are the same node, or have the same name".to_owned());
    }

    DiscoveryStep::Ready { nodes, first }
}

/// Returns why the node `me`, which has data, may not found the cluster of its peers yet. It may once all others have
/// replied that they are empty and have not voted in the founding of another cluster.
pub(super) fn obstacle_to_founding_alone(
    me: StoreId,
    answers: &[(String, Option<Introduction>)],
) -> Option<String> {
    answers.iter().find_map(|(address, answer)| match answer {
        None => Some(format!("waiting for {address}")),
        Some(Introduction { store, .. }) if *store == me => None,
        Some(Introduction { state: BootstrapState::New { voted: false, .. }, .. }) => None,
        Some(_) => Some(format!(
            "this node has data, so it cannot join other nodes, and the node at {address} is not empty: start either this node or all others with an empty directory, and without `restore_from`"
        )),
    })
}

/// Chooses the initial voters. Their number is odd, because one more would enlarge the majority without
/// tolerating more failures. `first`, the node that initializes the log, is always among them.
pub(super) fn founders(nodes: &BTreeMap<StoreId, NodeInfo>, first: StoreId) -> BTreeMap<u64, NodeInfo> {
    let count_max = nodes.len().min(VOTERS_MAX);
    let count = if count_max.is_multiple_of(2) { count_max - 1 } else { count_max };
    let mut ranked: Vec<_> = nodes.iter().collect();
    ranked.sort_by_key(|(store, _)| **store != first);
    ranked.into_iter().take(count).map(|(store, info)| (store.0, info.clone())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn introduction(store: u64, name: &str, state: BootstrapState) -> Option<Introduction> {
        let info = NodeInfo { name: name.into(), peer: format!("{name}:1"), ..NodeInfo::default() };
        Some(Introduction { store: StoreId(store), info, state })
    }

    fn new() -> BootstrapState {
        BootstrapState::New { peers: vec!["a:1".into(), "b:1".into(), "c:1".into()], voted: false }
    }

    fn judged(answers: [Option<Introduction>; 3]) -> DiscoveryStep {
        let addresses = ["a:1", "b:1", "c:1"].map(String::from);
        let answers: Vec<_> = addresses.iter().cloned().zip(answers).collect();
        judge(&addresses, &answers)
    }

    #[test]
    fn a_cluster_is_founded_once_all_peers_reply_and_are_new() {
        let (a, b, c) =
            (introduction(3, "a", new()), introduction(1, "b", new()), introduction(2, "c", new()));
        let DiscoveryStep::Ready { nodes, first } = judged([a.clone(), b.clone(), c]) else {
            panic!("they are all there")
        };
        assert_eq!(nodes.keys().map(|store| store.0).collect::<Vec<_>>(), [1, 2, 3]);
        assert_eq!(first, Some(StoreId(1)));
        let DiscoveryStep::Wait(why) = judged([a, b, None]) else { panic!("one is not there") };
        assert_eq!(why, "waiting for c:1");
    }

    #[test]
    fn a_node_that_has_voted_does_not_initialize_the_log() {
        let BootstrapState::New { peers, .. } = new() else { panic!("new") };
        let voted = introduction(1, "b", BootstrapState::New { peers, voted: true });
        let round = judged([introduction(3, "a", new()), voted, introduction(2, "c", new())]);
        let DiscoveryStep::Ready { nodes, first: Some(first) } = round else { panic!("{round:?}") };
        assert_eq!(first, StoreId(2), "the lowest of the others");
        assert_eq!(founders(&nodes, first).len(), 3);
        let two = nodes.into_iter().take(2).collect();
        assert_eq!(founders(&two, first).into_keys().collect::<Vec<_>>(), [2], "it is one of them itself");
    }

    #[test]
    fn one_existing_member_prevents_founding_a_second_cluster() {
        let member = introduction(9, "c", BootstrapState::Member { cluster: ClusterId(4) });
        assert_eq!(
            judged([introduction(1, "a", new()), None, member]),
            DiscoveryStep::Join(vec!["c:1".into()])
        );
    }

    #[test]
    fn different_peer_lists_and_duplicate_names_are_reported() {
        let (a, b) = (introduction(1, "a", new()), introduction(2, "b", new()));
        let other = introduction(3, "c", BootstrapState::New { peers: vec!["c:1".into()], voted: false });
        let DiscoveryStep::Wait(why) = judged([a.clone(), b.clone(), other]) else { panic!("another list") };
        assert!(why.contains("the same list"), "{why}");
        for twice in [introduction(2, "c", new()), introduction(3, "b", new())] {
            let DiscoveryStep::Wait(why) = judged([a.clone(), b.clone(), twice]) else { panic!("one twice") };
            assert!(why.contains("same name"), "{why}");
        }
    }

    #[test]
    fn the_voter_count_is_odd_and_the_cluster_id_depends_on_the_founders() {
        let nodes = |count: u64| (1..=count).map(|n| (StoreId(n), NodeInfo::default())).collect();
        let counts: Vec<usize> = (1..=7).map(|count| founders(&nodes(count), StoreId(1)).len()).collect();
        assert_eq!(counts, [1, 1, 3, 3, 5, 5, 5]);
        let of = |stores: &[u64]| cluster_of(stores.iter().copied().map(StoreId));
        assert_eq!(of(&[1, 2]), of(&[2, 1]));
        assert_ne!(of(&[1, 2]), of(&[1, 3]));
    }
}
