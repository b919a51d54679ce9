//! Decides whether a node can be decommissioned and tracks its progress, as pure functions of the map and the
//! heartbeats.
//!
//! A node is removed when it has no replica of a strong shard, does not vote, and has handed off all entries
//! of available namespaces. Only the node itself can hand off entries, so decommissioning makes no progress
//! while it is down.

use crate::available::AvailableReplicas;
use crate::detector::View;
use crate::map::{Map, NamespaceRow, NodeState, REPLICATION_DEFAULT};
use kvorum_catalog::Mode;
use kvorum_sync::StoreId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The maximum number of namespaces listed in a message.
const NAMED_MAX: usize = 4;

/// The data of available namespaces that a leaving node still holds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Remaining {
    /// The nodes to which a leaving node hands off its entries: all that store available (leaderless)
    /// namespaces according to its cluster map.
    pub among: Vec<StoreId>,
    /// The number of hash slots whose data the leaving node has not handed off yet, summed over all available
    /// (leaderless) namespaces.
    pub slots: u64,
}

/// The progress of a node that is being decommissioned.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leaving {
    /// The number of shards that the node still stores.
    pub shards: usize,
    /// The number of hash slots of available (leaderless) namespaces whose data the leaving node has not
    /// handed off yet; `None` until the node has reported it.
    pub slots: Option<u64>,
    /// The action required from an operator, if any.
    pub waits: Option<String>,
    /// Whether the node can now be removed.
    pub is_done: bool,
}

/// Returns the progress of a node that is being decommissioned: the shards of strong namespaces and the hash slots of
/// available ones that it still has, and what an operator must do for it to continue.
pub(crate) fn leaving(map: &Map, view: &View, store: StoreId) -> Leaving {
    let shards = map.shards().filter(|(_, row)| row.all_replicas().contains(&store)).count();
    let staying: BTreeSet<StoreId> = map.eligible().map(|(store, _)| store).collect();
    // The node's report counts only if it hands its entries off to the nodes that stay according to this map.
    let is_current = |report: &&Remaining| {
        view.is_alive(store) && report.among.iter().copied().collect::<BTreeSet<_>>() == staying
    };
    let slots = view.remaining.get(&store).filter(is_current).map(|report| report.slots);

    let away: Vec<StoreId> = staying.iter().copied().filter(|store| !view.is_alive(*store)).collect();
    let waits = if !view.is_alive(store) {
        Some("it is unreachable: start it".to_owned())
    } else if away.is_empty() || (shards, slots) == (0, Some(0)) {
        None
    } else {
        Some(format!("unreachable nodes that may be needed: {}", names(map, away.into_iter())))
    };

    let is_done = shards == 0 && slots == Some(0) && !map.voters.contains(&store);
    Leaving { shards, slots, waits, is_done }
}

/// Checks whether a node can be decommissioned now. Returns warnings for the operator, or the reason why it
/// cannot.
pub(crate) fn may_leave(map: &Map, view: &View, store: StoreId) -> Result<Vec<String>, String> {
    let name = name_of(map, store);
    let staying: Vec<StoreId> =
        map.eligible().map(|(store, _)| store).filter(|other| *other != store).collect();
    if staying.is_empty() {
        return Err(format!("`{name}` is the last node: no other node can store its data"));
    }
    if !view.is_alive(store) {
        return Err(format!(
            "`{name}` is down and must transfer its data: start it, then remove it. If it is permanently lost: \
             kvorum cluster remove --force {name}"
        ));
    }
    check_control_majority(map, view)?;

    // Enough of the remaining nodes must be reachable to form a majority of each namespace's replicas.
    let alive = staying.iter().filter(|store| view.is_alive(**store)).count();
    for row in in_use(map) {
        if alive <= copies(row).min(staying.len()) / 2 {
            let others = staying.len();
            let row = &row.name;
            return Err(format!(
                "only {alive} of the {others} remaining nodes are reachable, too few for `{row}`: start the others first"
            ));
        }
    }

    // Warn about the namespaces that have their full number of replicas only as long as this node stays.
    let lowered = in_use(map).filter(|row| copies(row) == staying.len() + 1);
    let lowered: Vec<String> = lowered.map(|row| format!("`{}`", row.name)).collect();
    let nodes = if staying.len() == 1 {
        "1 node remains".to_owned()
    } else {
        format!("{} nodes remain", staying.len())
    };
    let note = || format!("{nodes}: this limits the number of replicas of {}", listed(&lowered));
    Ok(if lowered.is_empty() { Vec::new() } else { vec![note()] })
}

/// Checks whether a permanently lost node can be removed without handing off its data. Returns descriptions
/// of what may be lost, or the reason why it cannot be removed.
pub(crate) fn check_forced_removal(map: &Map, view: &View, store: StoreId) -> Result<Vec<String>, String> {
    let name = name_of(map, store);
    if map.eligible().all(|(other, _)| other == store) {
        return Err(format!("`{name}` is the last node: no other node has its data"));
    }
    if view.is_alive(store) {
        return Err(format!("`{name}` is running: remove it without --force, so that it transfers its data"));
    }
    check_control_majority(map, view)?;

    let mut notes = Vec::new();
    for (id, namespace) in map.namespaces.iter().filter(|(_, row)| !row.dropped) {
        let groups = map.groups.iter().filter(|(shard, _)| shard.namespace == *id).map(|(_, row)| row);
        // While its members change, a group has two lists of them, and needs a majority of each.
        let lists: Vec<Vec<StoreId>> = groups
            .flat_map(|row| [row.members(), row.acting()])
            .map(|members| members.as_slice().to_vec())
            .filter(|members| members.contains(&store))
            .collect();

        let sole_replicas = lists.iter().filter(|members| members.len() == 1).count();
        let live_count =
            |members: &&Vec<StoreId>| members.iter().filter(|member| view.is_alive(**member)).count();
        if lists.iter().any(|members| members.len() > 1 && live_count(&members) <= members.len() / 2) {
            return Err(format!(
                "`{}` has shards that have no majority without `{name}`: they would never have a leader again. Start the nodes that are down. If they are lost too: kvorum cluster recover --dry-run {}",
                namespace.name,
                unreachable(map, view)
            ));
        }

        if sole_replicas > 0 {
            notes.push(format!(
                "lost: shards of `{}` that had their only replica on `{name}`",
                namespace.name
            ));
        }
        if namespace.settings.mode == Mode::Available {
            notes.push(AvailableReplicas::of(map, view).losses_without(store, *id));
        }
    }
    Ok(notes)
}

/// Checks that the control plane has a majority. The error names the missing nodes.
fn check_control_majority(map: &Map, view: &View) -> Result<(), String> {
    if map.voters.iter().filter(|store| view.is_alive(**store)).count() > map.voters.len() / 2 {
        return Ok(());
    }
    let voters = names(map, map.voters.iter().copied());
    Err(format!(
        "the control plane has no majority: start the voters that are down (voters: {voters}). If they are permanently lost: kvorum cluster recover --dry-run {}",
        unreachable(map, view)
    ))
}

/// Returns the names of the unreachable nodes, formatted as command-line arguments.
fn unreachable(map: &Map, view: &View) -> String {
    let stores = map.addresses().into_iter().map(|(store, _)| store);
    names(map, stores.filter(|store| !view.is_alive(*store))).replace(", ", " ")
}

/// Returns the namespaces that may hold data. The map does not record the first use of available namespaces.
fn in_use(map: &Map) -> impl Iterator<Item = &NamespaceRow> {
    map.namespaces.values().filter(|row| !row.dropped && (row.active || row.settings.mode == Mode::Available))
}

fn copies(row: &NamespaceRow) -> usize {
    usize::from(row.settings.replication.unwrap_or(REPLICATION_DEFAULT))
}

pub(super) fn name_of(map: &Map, store: StoreId) -> String {
    map.nodes.get(&store).map_or_else(|| store.to_string(), |row| row.info.name.clone())
}

pub(super) fn names(map: &Map, stores: impl Iterator<Item = StoreId>) -> String {
    let mut names: Vec<String> = stores.map(|store| name_of(map, store)).collect();
    names.sort_unstable();
    names.join(", ")
}

/// Joins the first few names with commas, and says how many more there are.
fn listed(names: &[String]) -> String {
    let named = names.iter().take(NAMED_MAX).cloned().collect::<Vec<_>>().join(", ");
    match names.len().saturating_sub(NAMED_MAX) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

impl Map {
    /// Returns whether a node is being decommissioned.
    pub fn is_leaving(&self, store: StoreId) -> bool {
        self.state(store) == NodeState::Leaving
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::change::Change;
    use crate::map::{ClusterId, NodeInfo};
    use kvorum_catalog::settings::NamespaceSettings;
    use kvorum_sync::{Members, Register};
    use std::collections::BTreeMap;

    const NODES: [StoreId; 4] = [StoreId(1), StoreId(2), StoreId(3), StoreId(4)];

    fn map(nodes: usize) -> Map {
        let info = |store: &StoreId| {
            let (name, peer) = (format!("n{}", store.0), format!("n{}:1", store.0));
            (*store, NodeInfo { name, peer, ..NodeInfo::default() })
        };
        let row = |name: &str, mode, active| NamespaceRow {
            name: name.into(),
            settings: NamespaceSettings { shards: 2, ..NamespaceSettings::new(mode) },
            active,
            dropped: false,
        };
        let namespaces = BTreeMap::from([
            (0, row("0", Mode::Strong, true)),
            (1, row("1", Mode::Strong, false)),
            (16, row("entity", Mode::Available, false)),
        ]);
        let nodes = NODES[..nodes].iter().map(info).collect();
        let mut map = Map::default();
        map.apply(&Change::Found { cluster: ClusterId(1), nodes, namespaces }).unwrap();
        map.version = 1;
        map.voters = map.nodes.keys().copied().take(3).collect();
        map
    }

    fn view(alive: &[StoreId]) -> View {
        View { now: 100_000_000, alive: alive.iter().map(|store| (*store, 0)).collect(), ..View::default() }
    }

    fn refused(map: &Map, alive: &[StoreId], store: StoreId) -> String {
        may_leave(map, &view(alive), store).unwrap_err()
    }

    #[test]
    fn a_node_may_leave_if_enough_others_are_reachable() {
        assert_eq!(may_leave(&map(4), &view(&NODES), NODES[3]), Ok(Vec::new()));
        let notes = may_leave(&map(3), &view(&NODES[..3]), NODES[0]).unwrap();
        assert_eq!(notes, ["2 nodes remain: this limits the number of replicas of `0`, `entity`"]);
        assert!(refused(&map(1), &NODES[..1], NODES[0]).contains("the last node"));
        assert!(refused(&map(4), &NODES[..3], NODES[3]).contains("is down"));
        let few = refused(&map(3), &[NODES[0], NODES[2]], NODES[2]);
        assert!(few.starts_with("only 1 of the 2 remaining nodes are reachable, too few for `0`"), "{few}");
        let mute = refused(&map(4), &[NODES[0], NODES[3]], NODES[3]);
        assert!(mute.contains("no majority") && mute.contains("n1, n2, n3"), "{mute}");
    }

    #[test]
    fn forced_removal_needs_majorities_and_reports_what_may_be_lost() {
        let lost = |map: &Map, alive: &[StoreId], store| check_forced_removal(map, &view(alive), store);
        let of_available = "possibly lost: writes to `entity` that only `n3` had stored";
        assert_eq!(lost(&map(3), &NODES[..2], NODES[2]), Ok(vec![of_available.to_owned()]));
        assert!(lost(&map(3), &NODES[..3], NODES[2]).unwrap_err().contains("is running"));
        assert!(lost(&map(1), &[], NODES[0]).unwrap_err().contains("the last node"));
        assert!(lost(&map(3), &NODES[..1], NODES[2]).unwrap_err().contains("no majority"));
        // Forcibly removing one of two replicas is refused: the remaining one has every acknowledged write,
        // but could never form a majority again.
        let mut two = map(2);
        two.voters = [NODES[0]].into();
        assert!(lost(&two, &NODES[..1], NODES[1]).unwrap_err().contains("never have a leader again"));
        let only = Members::of(&[NODES[1]]);
        two.groups.values_mut().for_each(|row| row.register = Register::new(only.clone()));
        let notes = lost(&two, &NODES[..1], NODES[1]).unwrap();
        assert_eq!(notes[0], "lost: shards of `0` that had their only replica on `n2`");
    }

    #[test]
    fn a_node_is_removed_when_nothing_is_left_to_transfer() {
        let (mut map, mut view) = (map(4), view(&NODES));
        let leaves = NODES[3];
        let set = Change::SetNode { store: leaves, from: NodeState::Up, to: NodeState::Leaving };
        map.apply(&set).unwrap();
        map.groups.retain(|_, row| !row.all_replicas().contains(&leaves));
        let far = |map: &Map, view: &View| leaving(map, view, leaves);
        assert_eq!(
            (far(&map, &view).slots, far(&map, &view).is_done),
            (None, false),
            "it has not said anything"
        );
        let mut told = Remaining { among: NODES.to_vec(), slots: 0 };
        view.remaining.insert(leaves, told.clone());
        assert!(!far(&map, &view).is_done, "it does not know yet that it leaves");
        told.among.pop();
        view.remaining.insert(leaves, Remaining { slots: 7, ..told.clone() });
        assert_eq!((far(&map, &view).slots, far(&map, &view).is_done), (Some(7), false));
        view.remaining.insert(leaves, told);
        assert!(far(&map, &view).is_done);
        map.voters.insert(leaves);
        assert!(!far(&map, &view).is_done, "it votes");
        map.voters.remove(&leaves);
        view.alive.remove(&leaves);
        let silent = far(&map, &view);
        assert!(!silent.is_done && silent.waits.unwrap().contains("start it"));
    }

    #[test]
    fn decommission_progress_names_unreachable_nodes_that_may_be_needed() {
        let (mut map, view) = (map(4), view(&[NODES[0], NODES[2], NODES[3]]));
        map.apply(&Change::SetNode { store: NODES[3], from: NodeState::Up, to: NodeState::Leaving }).unwrap();
        let far = leaving(&map, &view, NODES[3]);
        assert_eq!(far.waits.unwrap(), "unreachable nodes that may be needed: n2");
    }
}
