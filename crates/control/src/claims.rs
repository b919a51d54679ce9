//! Prevents a second cluster at the name and address of a node that belongs to another one.
//!
//! A founder that loses its disk cannot know that it had a cluster, but the other nodes do. They *claim* each
//! node with which they have no session: they call its address and say whom they expect there. The call is
//! authenticated like any other, and is the only one that reaches a node of a different cluster.
//!
//! ```text
//! the node is empty, and has not founded a cluster yet ──► it joins the caller's cluster, unless that loses keys
//! it is alone in its cluster, or the caller has a majority ──► it is displaced, and serves nothing any more
//! otherwise ──► it only reports the claim, so that a forgotten node cannot stop a working cluster
//! ```

use super::{Control, Inner};
use crate::map::Map;
use crate::message::{Claim, Question, encode};
use crate::received_claims::ReceivedClaims;
use kvorum_catalog::has_test_mutation;
use kvorum_sync::StoreId;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

/// The interval at which one of the nodes without a session is claimed.
const CLAIM_EVERY: Duration = Duration::from_millis(250);
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a node without a majority runs before it claims others. Its stored map may list a node that has been
/// removed since, and a newer map arrives within this time if any is in reach.
const STORED_MAP_MICROS: u64 = 3_000_000;

/// How long a claim that displaces nothing is reported.
const CLAIM_LIFE_MICROS: u64 = 30_000_000;

/// How long after its start with an empty store a displaced node still rejoins by itself. After that, its data may
/// be what the operator wants to keep.
const REJOIN_WITHIN_MICROS: u64 = 600_000_000;

impl Control {
    /// Returns whether this node must serve nothing, because another cluster has a node at its name and address.
    pub fn is_displaced(&self) -> bool {
        self.0.claims.is_displaced()
    }

    /// Returns the claim of another cluster that has displaced this node, or that has arrived recently.
    pub fn claim(&self) -> Option<Claim> {
        let map = self.map();
        let (claim, arrived) = self.0.claims.last.borrow().clone()?;
        let is_current = self.is_displaced() || self.0.now().saturating_sub(arrived) < CLAIM_LIFE_MICROS;
        (is_current && map.is_founded() && claim.cluster != map.cluster).then_some(claim)
    }

    /// Returns the claim of the cluster that this node should join with a new store: that which has displaced it,
    /// if the node has just founded its own cluster from nothing, and that cluster can do without the former store.
    pub fn cluster_to_rejoin(&self) -> Option<Claim> {
        let ReceivedClaims { started, started_empty, .. } = self.0.claims;
        let is_new = started_empty && self.0.now().saturating_sub(started) < REJOIN_WITHIN_MICROS;
        let claim = self.claim().filter(|claim| claim.only_copy_of.is_none() || self.0.replaces)?;
        (is_new && self.is_displaced() && self.map().nodes.len() == 1).then_some(claim)
    }

    /// Calls the addresses of the nodes without a session in turn, and tells any process there that this cluster
    /// expects that node at that address. Such a *claim* keeps a node that has lost its disk from running a second
    /// cluster. Runs until the node shuts down.
    pub(super) async fn claim_absent_nodes(self) {
        let inner: &Arc<Inner> = &self.0;
        // Nodes begin at different places, so that together they soon cover many absent nodes.
        for round in inner.boot >> 1..u64::MAX {
            tokio::time::sleep(CLAIM_EVERY).await;

            let map = self.0.map();
            let mut absent = map.addresses();
            absent.retain(|(store, _)| *store != inner.me && !inner.links.is_up(*store));
            let chosen = absent.get((round % absent.len().max(1) as u64) as usize);
            let Some((store, row)) = chosen.and_then(|(store, _)| map.nodes.get_key_value(store)) else {
                continue;
            };

            let has_majority = self.reaches_majority();
            let has_waited = inner.now().saturating_sub(inner.claims.started) >= STORED_MAP_MICROS;
            // Without a majority the map cannot be known to be current, so a newer one gets time to arrive.
            let trusts_map = if has_majority { self.has_current_map() } else { has_waited };
            if !trusts_map || self.is_displaced() {
                continue;
            }

            let name = row.info.name.clone();
            let peer = row.info.peer.clone();
            let addresses = other_addresses(&map, &peer);
            let caller = inner.info.name.clone();
            let only_copy_of = only_copy_on(&map, *store);
            let claim =
                Claim { cluster: map.cluster, caller, name, peer, addresses, has_majority, only_copy_of };
            if let Ok(body) = encode(&Question::Claim(claim)) {
                // Usually nothing listens there, or the node is only restarting.
                drop(inner.links.ask_any_cluster(&row.info.peer, body, REPLY_TIMEOUT).await);
            }
        }
    }
}

/// Returns the name of a namespace of which some keys are stored only by `store`: a strong one in which it is a group's
/// only member, or an available one with a single copy, because every node stores a part of that.
fn only_copy_on(map: &Map, store: StoreId) -> Option<String> {
    let strong = map.groups.iter().filter(|(_, row)| row.acting().as_slice() == [store]);
    let available = map.available_namespaces().filter(|id| map.fewest_copies(*id) == 1);
    strong.map(|(first, _)| first.namespace).chain(available).next().map(|id| map.namespace_name(id))
}

fn other_addresses(map: &Map, peer: &str) -> Vec<String> {
    map.addresses().into_iter().map(|(_, address)| address).filter(|address| address != peer).collect()
}

impl Inner {
    /// Records a claim (another cluster's statement that it has a node with this name and address), unless it
    /// concerns another node or comes from this node's own cluster. If the caller has a majority, or this node is
    /// alone in its cluster, this node is displaced and serves nothing any more.
    pub(super) fn receive_claim(&self, claim: Claim) {
        let map = self.map();
        let is_addressed = claim.name == self.info.name && claim.peer == self.info.peer;
        if !is_addressed
            || claim.cluster == map.cluster
            || claim.addresses.is_empty()
            || has_test_mutation!("second-cluster")
        {
            return;
        }

        let displaces = map.is_founded() && (claim.has_majority || map.addresses().len() == 1);
        self.claims.last.send_replace(Some((claim, self.now())));
        self.claims.is_displaced.fetch_or(displaces, SeqCst);
    }
}
