//! Handles join requests, including replacements: admitting a new store under the name of an existing node
//! permanently removes that node's store.

use super::{ControlError, Inner};
use crate::change::Change;
use crate::detector::DEAD_AFTER_MICROS;
use crate::map::{ClusterId, NodeInfo, NodeRow, NodeState};
use crate::message::Welcome;
use kvorum_sync::StoreId;

/// A node at a different address takes over a name only after its holder has been silent for this long. The
/// name may be a mistake, and its holder may be about to restart.
const NAME_FREE_AFTER_MICROS: u64 = 600_000_000;

/// The required silence if an operator has declared the holder gone. It is longer than a pause or a partition
/// that the shards bridge by themselves.
const REPLACED_AFTER_MICROS: u64 = 5_000_000;

/// Returns how long the holder of a name must have been silent before `new` may replace it.
fn free_after(before: &NodeRow, new: &NodeInfo, replaces: bool) -> u64 {
    if before.info.peer == new.peer {
        // The address was free, so the previous process has ended: its disk was lost.
        DEAD_AFTER_MICROS
    } else if replaces {
        REPLACED_AFTER_MICROS
    } else {
        NAME_FREE_AFTER_MICROS
    }
}

impl Inner {
    /// Admits a node, or returns the reason why not.
    pub(super) async fn welcome(
        &self,
        store: StoreId,
        info: NodeInfo,
        cluster: Option<ClusterId>,
        replaces: bool,
    ) -> Welcome {
        let map = self.map();
        if !map.is_founded() {
            return Welcome::Later("it has no map yet".to_owned());
        }
        if let Some(other) = cluster.filter(|cluster| *cluster != map.cluster) {
            return Welcome::Refused(format!("it belongs to the cluster {other}, this is {}", map.cluster));
        }
        let (least, speaks) = (map.least_protocol(), info.speaks());
        if speaks < least {
            return Welcome::Refused(format!(
                "it speaks version {speaks} of the peer protocol, and this cluster has what only version {least} knows: start it with the release of the others"
            ));
        }
        let namesake = map.named(&info.name).filter(|other| *other != store);
        let before = namesake.and_then(|other| Some((other, map.nodes.get(&other)?)));
        if let Some((other, row)) = before {
            let now = self.now();
            let silent = if other == self.me { 0 } else { self.detector.lock().silent_micros(other, now) };
            let free_after = free_after(row, &info, replaces);
            if silent < free_after {
                return Welcome::Later(taken(row, silent, free_after));
            }
        }
        let now = self.now();
        let lives = |other: StoreId| {
            other == self.me || self.detector.lock().silent_micros(other, now) < REPLACED_AFTER_MICROS
        };
        let neighbour = map.nodes.iter().find(|(other, row)| {
            let is_another = **other != store && Some(**other) != namesake && row.state != NodeState::Left;
            is_another && row.info.peer == info.peer && lives(**other)
        });
        if let Some((_, row)) = neighbour {
            return Welcome::Later(format!(
                "the node `{}` is reached at {} already: each node needs an address of its own (--peer, --advertise)",
                row.info.name, info.peer
            ));
        }
        let change = Change::Join { store, info, replaces: namesake };
        match self.propose(vec![change]).await {
            Ok(answers) => match answers.0.into_iter().next() {
                Some(Ok(_)) => Welcome::In { cluster: map.cluster, nodes: self.map().addresses() },
                Some(Err(refused)) => Welcome::Refused(refused.0),
                None => Welcome::Later("an answer without content".to_owned()),
            },
            Err(ControlError::Refused(why)) => Welcome::Refused(why),
            Err(ControlError::Unknown(why)) => Welcome::Later(why),
        }
    }
}

/// Explains why a name is not free. The text must be stable, because it is logged whenever it changes.
fn taken(row: &NodeRow, silent: u64, free_after: u64) -> String {
    let NodeInfo { name, peer, .. } = &row.info;
    let state = if silent < DEAD_AFTER_MICROS { "runs" } else { "may come back" };
    format!(
        "the node `{name}` at {peer} {state}. If this is another node, give it a --name of its own; if it is to take the place of `{name}`: that happens once that one was \
         silent for {} s, or 5 s with --replace",
        free_after / 1_000_000
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_free_at_once_only_where_its_node_was() {
        let at = |peer: &str| NodeInfo { name: "n2".into(), peer: peer.into(), ..NodeInfo::default() };
        let before = NodeRow { info: at("a:1"), slot: 0, state: NodeState::Up };
        assert_eq!(free_after(&before, &at("a:1"), false), DEAD_AFTER_MICROS, "a new disk");
        assert_eq!(free_after(&before, &at("b:1"), false), 600_000_000, "the name may be a mistake");
        assert_eq!(free_after(&before, &at("b:1"), true), 5_000_000);
        let why = taken(&before, 0, 600_000_000);
        assert!(why.contains("`n2` at a:1 runs") && why.contains("--replace"), "{why}");
    }
}
