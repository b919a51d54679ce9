//! Finds nodes that restarted with new addresses while no peer could be informed, as when all of them move at
//! once. This node probes the addresses that it was started with, opens sessions with the nodes that it
//! finds, and sends them its own address, which they then record in the map.

use super::Inner;
use crate::map::{Life, Map, NodeInfo, NodeRow};
use crate::message::{Introduction, JoinReply, Question};
use kvorum_sync::StoreId;
use std::sync::Arc;
use std::time::Duration;

/// The interval between checks for silent nodes that may have moved. It grows for as long as a node stays
/// missing.
const CHECK_EVERY: Duration = Duration::from_millis(500);
const CHECK_EVERY_MAX: Duration = Duration::from_secs(10);

/// A node that is silent for this long may have moved.
const SILENT_MICROS: u64 = 1_000_000;

/// The timeout for the reply when one address is probed for a node that has moved.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// The timeout for announcing this node's address, which needs a consensus round of the control plane.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(12);

/// The new address at which a node was found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct NewAddress {
    /// The node's address in the map when it was found elsewhere. If the map has a different address now, the
    /// map is newer than this record.
    from: String,
    to: String,
}

impl Inner {
    /// Returns the most recent known address of a node: the one at which it was found after a move, or otherwise the
    /// one in its `row`. The record of a move is discarded once the address in the map has changed.
    pub(super) fn address_of(&self, store: StoreId, row: &NodeRow) -> String {
        let mut moved = self.moved.lock();
        match moved.get(&store) {
            Some(found) if found.from == row.info.peer => found.to.clone(),
            Some(_) => {
                moved.remove(&store);
                row.info.peer.clone()
            }
            None => row.info.peer.clone(),
        }
    }

    /// Probes the addresses that this node was started with, whenever a node is silent. The silent node may have
    /// moved to one of them. If this node has moved too, it announces its own address to the nodes that reply.
    pub(super) async fn probe_moved_nodes(self: Arc<Inner>, given: Vec<String>) {
        let given: Vec<String> = given.into_iter().filter(|address| *address != self.info.peer).collect();
        if given.is_empty() {
            return;
        }

        let mut announced_to = None;
        let mut pause = CHECK_EVERY;
        loop {
            tokio::time::sleep(pause).await;
            let map = self.map();
            if !self.has_silent_node(&map) {
                pause = CHECK_EVERY;
                continue;
            }

            pause = (pause * 5 / 4).min(CHECK_EVERY_MAX);
            for address in &given {
                let reply = self.ask::<Introduction>(address, &Question::Hello, REPLY_TIMEOUT).await;
                let Some(store) = reply.ok().map(|introduction| introduction.store) else { continue };
                self.record_address(&map, store, address);

                let is_registered = map.nodes.get(&self.me).is_none_or(|row| row.info.peer == self.info.peer);
                if !is_registered
                    && announced_to.as_ref() != Some(address)
                    && self.announce_address(&map, address).await
                {
                    announced_to = Some(address.clone());
                }
            }
        }
    }

    fn has_silent_node(&self, map: &Map) -> bool {
        let detector = self.detector.lock();
        let now = self.now();
        let is_silent = |store: StoreId| detector.silent_micros(store, now) >= SILENT_MICROS;
        map.addresses().iter().any(|(store, _)| *store != self.me && is_silent(*store))
    }

    /// Records that `store` replied at `address`. If that address is new, the transport uses it from now on.
    fn record_address(&self, map: &Map, store: StoreId, address: &str) {
        let Some(row) = map.nodes.get(&store) else { return };
        if store == self.me || self.address_of(store, row) == address {
            return;
        }

        let name = &row.info.name;
        let former = &row.info.peer;
        tracing::info!(event = "peer_moved", peer = name, "`{name}` is at {address} now, not at {former}");

        let moved = NewAddress { from: row.info.peer.clone(), to: address.to_owned() };
        self.moved.lock().insert(store, moved);
        self.follow_map();
    }

    /// Sends this node's address to another node, which records it in the map. This node may have no
    /// connection with the leader in either direction. Returns whether the address was accepted.
    async fn announce_address(&self, map: &Map, address: &str) -> bool {
        // Without a life, the map retains the run of the process that it has registered.
        let info = NodeInfo { life: Life::default(), ..self.info.clone() };
        let question = Question::Join { store: self.me, info, cluster: Some(map.cluster), replaces: false };
        let reply = self.ask::<JoinReply>(address, &question, ANNOUNCE_TIMEOUT).await;
        matches!(reply, Ok(JoinReply::In { .. }))
    }
}
