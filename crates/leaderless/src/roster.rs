//! The names and zones of the nodes, which alone determine the preference lists. A replica stores the roster for
//! which it was last complete, so that it can tell later which slots it has gained.
//!
//! A preference list has the best node of each zone, then the second best of each zone, and so on. Within such a
//! round, and among nodes without zones, the order is that of rendezvous hashing.

use bytes::{Buf, BufMut};
use std::cmp::Reverse;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The first byte of a stored roster with zones. One without zones is a list of names, as release 0.3.0 stores it,
/// so only the former has an odd length.
const WITH_ZONES: u8 = b'Z';

/// A node, by the hashes of its name and its zone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Member {
    pub(crate) name: u64,
    /// `None` unless another node has the same zone, because only then does the zone affect the order.
    pub(crate) zone: Option<u64>,
}

impl Member {
    fn shares_zone(self, other: Member) -> bool {
        self.zone.is_some() && self.zone == other.zone
    }
}

/// The nodes that store available namespaces, sorted by the hashes of their names.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Roster {
    members: Vec<Member>,
    has_zones: bool,
}

pub(crate) fn hash(text: &str) -> u64 {
    xxh3_64_with_seed(text.as_bytes(), 0)
}

impl Roster {
    /// Creates a roster from names and zones. An empty zone is none.
    pub(crate) fn of(nodes: &[(&str, &str)]) -> Roster {
        let member = |(name, zone): &(&str, &str)| {
            let is_shared = !zone.is_empty() && nodes.iter().filter(|(_, other)| other == zone).count() > 1;
            Member { name: hash(name), zone: is_shared.then(|| hash(zone).max(1)) }
        };
        Roster::sorted(nodes.iter().map(member).collect())
    }

    fn sorted(mut members: Vec<Member>) -> Roster {
        members.sort_unstable();
        Roster { has_zones: members.iter().any(|member| member.zone.is_some()), members }
    }

    /// Returns whether any two nodes share a zone.
    pub(crate) fn has_zones(&self) -> bool {
        self.has_zones
    }

    pub(crate) fn member(&self, name: u64) -> Option<Member> {
        let index = self.members.binary_search_by_key(&name, |member| member.name).ok()?;
        self.members.get(index).copied()
    }

    /// Returns the names of all nodes in the preference order of `slot`.
    ///
    /// Names are hashes. The best node of each zone comes first, then the second best of each zone, and so on. Within
    /// such a round, the nodes are ordered by descending weight (rendezvous hashing).
    pub(crate) fn preference_list(&self, slot: u16) -> impl Iterator<Item = u64> + use<> {
        let entry = |member: &Member| (0, Reverse(weight(member.name, slot)), *member);
        let mut order: Vec<(usize, Reverse<u64>, Member)> = self.members.iter().map(entry).collect();
        if self.has_zones {
            // A node's round is its position within its zone. A node without a zone stays in round 0.
            order.sort_unstable_by_key(|(_, weight, member)| (member.zone, *weight));
            for zone in order.chunk_by_mut(|(_, _, one), (_, _, other)| one.shares_zone(*other)) {
                for (position, (round, _, _)) in zone.iter_mut().enumerate() {
                    *round = position;
                }
            }
        }

        order.sort_unstable();
        order.into_iter().map(|(_, _, member)| member.name)
    }

    /// Returns a node's rank in a slot's preference list, or `None` if it is not in the roster.
    pub(crate) fn rank(&self, slot: u16, name: u64) -> Option<u8> {
        let rank = if self.has_zones {
            self.preference_list(slot).position(|other| other == name)?
        } else {
            // Without zones, the list is ordered by descending weight, so the rank can be counted without sorting.
            let node_weight = weight(self.member(name)?.name, slot);
            self.members.iter().filter(|other| weight(other.name, slot) > node_weight).count()
        };
        u8::try_from(rank).ok()
    }

    /// Returns whether a node of the roster `before` can have a better rank in this one. That takes a node that has
    /// left or changed its zone: added nodes only push the others back.
    pub(crate) fn may_promote(&self, before: &Roster) -> bool {
        let now: Option<Vec<Member>> = before.members.iter().map(|member| self.member(member.name)).collect();
        let Some(now) = now else { return true };
        // Only which nodes share a zone affects the order, so compare that for every two nodes.
        let pairs = || before.members.iter().zip(&now);
        (self.has_zones || before.has_zones)
            && pairs().enumerate().any(|(index, (was, is))| {
                pairs()
                    .take(index)
                    .any(|(other_was, other_is)| was.shares_zone(*other_was) != is.shares_zone(*other_is))
            })
    }

    /// Encodes the hashes of the names. With zones, a marker byte comes first, and each name is followed by its zone, or
    /// by 0 if it has none.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::from_iter(self.has_zones.then_some(WITH_ZONES));
        for member in &self.members {
            bytes.put_u64_le(member.name);
            if self.has_zones {
                bytes.put_u64_le(member.zone.unwrap_or(0));
            }
        }
        bytes
    }

    /// Decodes what `encode` has written. Only a roster with zones has an odd length, because of its marker byte.
    pub(crate) fn decode(mut bytes: &[u8]) -> Roster {
        let has_zones = !bytes.len().is_multiple_of(2) && bytes.try_get_u8() == Ok(WITH_ZONES);
        let mut members = Vec::new();
        while let Ok(name) = bytes.try_get_u64_le() {
            let zone = if has_zones { bytes.try_get_u64_le().ok().filter(|zone| *zone != 0) } else { None };
            members.push(Member { name, zone });
        }
        Roster::sorted(members)
    }
}

fn weight(name: u64, slot: u16) -> u64 {
    xxh3_64_with_seed(&slot.to_le_bytes(), name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_control::most_replicas_on;

    const NAMES: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];

    fn random_nodes(dice: &mut fastrand::Rng) -> Vec<(&'static str, &'static str)> {
        let count = dice.usize(1..=NAMES.len());
        NAMES[..count].iter().map(|name| (*name, ["", "x", "y", "z"][dice.usize(..4)])).collect()
    }

    /// Regression test: the preference lists ignored zones, so one zone held all replicas of some slots.
    #[test]
    fn the_replicas_of_a_slot_are_in_different_zones() {
        let nodes: Vec<_> = NAMES.into_iter().zip(["x", "y", "z"].into_iter().cycle()).collect();
        let roster = Roster::of(&nodes);
        for slot in 0..2000 {
            let zones = roster.preference_list(slot).take(3).map(|name| roster.member(name).unwrap().zone);
            assert_eq!(zones.collect::<std::collections::BTreeSet<_>>().len(), 3);
        }
    }

    #[test]
    fn the_control_plane_knows_the_worst_slot_without_trying_them_all() {
        let mut dice = fastrand::Rng::with_seed(1);
        for _ in 0..60 {
            let (nodes, copies) = (random_nodes(&mut dice), dice.usize(1..=5));
            let selected: Vec<u64> =
                nodes.iter().filter(|_| dice.bool()).map(|(name, _)| hash(name)).collect();
            let roster = Roster::of(&nodes);
            let count = |slot| {
                roster.preference_list(slot).take(copies).filter(|name| selected.contains(name)).count()
            };
            let marked = roster.members.iter().map(|member| (member.zone, selected.contains(&member.name)));
            assert_eq!((0..2000).map(count).max(), Some(most_replicas_on(marked, copies)), "{nodes:?}");
        }
    }

    #[test]
    fn no_node_gains_a_slot_unnoticed() {
        let (mut dice, mut unchanged) = (fastrand::Rng::with_seed(2), 0);
        for _ in 0..200 {
            let nodes = random_nodes(&mut dice);
            let earlier =
                if dice.bool() { random_nodes(&mut dice) } else { nodes[..nodes.len() / 2].to_vec() };
            let (before, now) = (Roster::of(&earlier), Roster::of(&nodes));
            assert_eq!(Roster::decode(&now.encode()), now);
            if now.may_promote(&before) {
                assert!(!nodes.starts_with(&earlier), "joins alone need no rebuild: {nodes:?}");
                continue;
            }
            unchanged += 1;
            for (slot, member) in
                (0..50).flat_map(|slot| before.members.iter().map(move |member| (slot, member)))
            {
                assert!(
                    now.rank(slot, member.name) >= before.rank(slot, member.name),
                    "{earlier:?} {nodes:?}"
                );
            }
        }
        assert!(unchanged > 50);
    }

    #[test]
    fn zones_of_one_node_change_nothing() {
        let (plain, zoned) = (Roster::of(&[("a", ""), ("b", "")]), Roster::of(&[("a", "x"), ("b", "y")]));
        assert_eq!((&zoned, zoned.encode().len()), (&plain, 16));
    }
}
