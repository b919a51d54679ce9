//! Handles join requests, including replacements: admitting a new store under the name of an existing node
//! permanently removes that node's store.

use super::{ControlError, Inner};
use crate::change::Change;
use crate::detector::DEAD_AFTER_MICROS;
use crate::map::{ClusterId, NodeInfo, NodeRow, NodeState};
use crate::message::JoinReply;
use kvorum_sync::StoreId;

/// A joining node at a different address takes over an existing node's name only after that node has been
/// silent for this long. The name may be a mistake, and the existing node may be about to restart.
const NAME_FREE_AFTER_MICROS: u64 = 600_000_000;

/// How long a node that an operator has declared gone must be silent before a new node takes over its name.
/// This is longer than a pause or a partition that the groups bridge by themselves.
const REPLACED_AFTER_MICROS: u64 = 5_000_000;

/// Returns how long the holder of a name must have been silent before `new` may replace it.
fn name_reuse_delay(before: &NodeRow, new: &NodeInfo, replaces: bool) -> u64 {
    if before.info.peer == new.peer {
        // The new node listens at the old node's address, so the old process has ended and its disk was lost.
        DEAD_AFTER_MICROS
    } else if replaces {
        REPLACED_AFTER_MICROS
    } else {
        NAME_FREE_AFTER_MICROS
    }
}

impl Inner {
    /// Handles a request to join the cluster: adds the node to the map, or returns the reason why not. A node with
    /// the name of an existing one replaces it, but only after that one has been silent for long enough, which is
    /// sooner if an operator has declared it gone (`replaces`). `cluster` is the cluster that the joining node already
    /// belongs to, if any.
    pub(super) async fn welcome(
        &self,
        store: StoreId,
        info: NodeInfo,
        cluster: Option<ClusterId>,
        replaces: bool,
    ) -> JoinReply {
        let map = self.map();
        if !map.is_migrated() {
            return JoinReply::Later("it has no cluster map yet".to_owned());
        }
        if let Some(other) = cluster.filter(|cluster| *cluster != map.cluster) {
            return JoinReply::Refused(format!("it belongs to the cluster {other}, this is {}", map.cluster));
        }

        let least = map.finalizing;
        let protocol_version = info.protocol_version();
        if protocol_version < least {
            return JoinReply::Refused(format!(
                "it speaks version {protocol_version} of the peer protocol, but this cluster uses features of version {least}: start it with the same release as the other nodes"
            ));
        }

        let namesake = map.named(&info.name).filter(|other| *other != store);
        let holder = namesake.and_then(|other| Some((other, map.nodes.get(&other)?)));
        if let Some((other, row)) = holder {
            let now = self.now();
            let silent = if other == self.me { 0 } else { self.detector.lock().silent_micros(other, now) };
            let name_reuse_delay = name_reuse_delay(row, &info, replaces);
            if silent < name_reuse_delay {
                return JoinReply::Later(why_name_is_taken(row, silent, name_reuse_delay));
            }
        }

        let now = self.now();
        let may_be_running = |other: StoreId| {
            other == self.me || self.detector.lock().silent_micros(other, now) < REPLACED_AFTER_MICROS
        };
        let address_holder = map.nodes.iter().find(|(other, row)| {
            let is_another = **other != store && Some(**other) != namesake && row.state != NodeState::Left;
            is_another && row.info.peer == info.peer && may_be_running(**other)
        });
        if let Some((_, row)) = address_holder {
            return JoinReply::Later(format!(
                "the node `{}` already uses the address {}: each node needs its own address (--peer, --advertise)",
                row.info.name, info.peer
            ));
        }

        // Without a majority the replacement would stay in the log. If the former store returned, for example because
        // its volume is mounted again, its own vote would then remove it.
        if namesake.is_some() && self.confirm_map(Some(1)).await.is_err() {
            return JoinReply::Later(format!(
                "this node replaces `{}` once a majority of the voters runs without it",
                info.name
            ));
        }

        let change = Change::Join { store, info, replaces: namesake };
        match self.propose(vec![change]).await {
            Ok(answers) => match answers.0.into_iter().next() {
                Some(Ok(_)) => JoinReply::In { cluster: map.cluster, nodes: self.map().addresses() },
                Some(Err(refused)) => JoinReply::Refused(refused.0),
                None => JoinReply::Later("empty reply".to_owned()),
            },
            Err(ControlError::Refused(why)) => JoinReply::Refused(why),
            Err(ControlError::Unknown(why)) => JoinReply::Later(why),
        }
    }
}

/// Explains why a name is not free. The text must be stable, because it is logged whenever it changes.
fn why_name_is_taken(row: &NodeRow, silent: u64, name_reuse_delay: u64) -> String {
    let NodeInfo { name, peer, .. } = &row.info;
    // The shortest delay applies if the new node has the old one's address, so the name cannot be a mistake.
    if name_reuse_delay <= DEAD_AFTER_MICROS {
        return format!(
            "this node replaces `{name}` at {peer} once a majority of the cluster has noticed that it is gone"
        );
    }

    let state = if silent < DEAD_AFTER_MICROS { "is running" } else { "may come back" };
    format!(
        "the node `{name}` at {peer} {state}. If this is another node, give it a different --name. Otherwise it replaces `{name}` once that node has been \
         silent for {} s, or 5 s with --replace",
        name_reuse_delay / 1_000_000
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_immediately_reusable_only_at_the_same_address() {
        let at = |peer: &str| NodeInfo { name: "n2".into(), peer: peer.into(), ..NodeInfo::default() };
        let before = NodeRow { info: at("a:1"), slot: 0, state: NodeState::Up };
        assert_eq!(name_reuse_delay(&before, &at("a:1"), false), DEAD_AFTER_MICROS, "a new disk");
        assert_eq!(name_reuse_delay(&before, &at("b:1"), false), 600_000_000, "the name may be a mistake");
        assert_eq!(name_reuse_delay(&before, &at("b:1"), true), 5_000_000);
        let why = why_name_is_taken(&before, 0, 600_000_000);
        assert!(why.contains("`n2` at a:1 is running") && why.contains("--replace"), "{why}");
    }
}
