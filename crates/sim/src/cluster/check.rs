//! Checks of the properties that all members must agree on.

use kvorum_sync::OpId;

use super::World;
use super::node::RunningNode;
use super::serve::look;
use crate::plan::KEYS;
use crate::tree::{Key, Value, WriteSet};

impl World {
    /// Checks that the time of a committed item decreases only if a clock was wrong.
    pub(super) fn committed(&mut self, op: OpId) {
        if let Some(wrong) = self.times.committed(op) {
            self.fail(|| wrong);
        }
    }

    /// Checks that a readable member shows the same data at applied index `op` as every other member.
    pub(super) fn see(&mut self, node: usize, op: OpId) {
        let Some(up) = &self.nodes[node].up else { return };
        let applied = up.member.applied();
        if !up.member.is_readable() || applied.op != op {
            return;
        }
        let values: Option<Vec<(u64, Value)>> = (0..KEYS as Key).map(|key| look(up, key, op)).collect();
        let id = self.nodes[node].store_id;
        let Some(values) = values else {
            self.fail(|| format!("history kept: {id} claims to be readable at {op}, but is not"));
            return;
        };
        let versions = values.iter().filter(|(_, value)| value.is_some()).map(|(version, _)| *version);
        let mut visible = versions.map(OpId::from_version).chain([op]);
        if let Some((item, key)) = visible.find_map(|item| Some((item, self.missing_key(up, item, op)?))) {
            self.fail(|| format!("atomicity: at {op}, {id} shows {item} without its write of key {key}"));
            return;
        }
        // A purged tombstone is indistinguishable from a key that was never written, so ignore the versions
        // of absent keys.
        let shown =
            values.into_iter().map(|(version, value)| (value.map_or(0, |_| version), value)).collect();
        let seen = (applied.digest, shown);
        let known = self.seen.entry(op).or_insert_with(|| seen.clone());
        if *known != seen {
            let known = known.clone();
            self.fail(|| format!("one prefix: at {op} another replica saw {known:?}, {id} sees {seen:?}"));
        }
    }

    /// Returns a key that `item` wrote or cleared, but that is in an older state at the applied index `at`.
    /// The linearizability check cannot find this reliably, because it examines each key separately.
    fn missing_key(&self, up: &RunningNode, item: OpId, at: OpId) -> Option<Key> {
        let writes = self.proposed.get(&item).filter(|_| item <= at)?;
        let cleared = (0..KEYS as Key).filter(|_| writes.clear);
        writes.puts.iter().map(|(key, _)| *key).chain(cleared).find(|key| {
            let deletes = |later: &WriteSet| later.clear || later.puts.contains(&(*key, None));
            match look(up, *key, at) {
                Some((version, Some(_))) => version < item.version(),
                Some((_, None)) => !self.proposed.range(item..=at).any(|(_, later)| deletes(later)),
                None => false,
            }
        })
    }

    /// Returns a description of what has not converged yet, or `None` if the group has converged.
    pub(super) fn has_converged(&mut self) -> Option<String> {
        let leader = (0..self.nodes.len()).max_by_key(|node| self.leads(*node))?;
        if self.leads(leader).is_none() {
            return Some("there is no leader".into());
        }
        let end = self.nodes[leader].up.as_ref()?.member.commit_index();
        for node in 0..self.nodes.len() {
            let id = self.nodes[node].store_id;
            let Some(up) = &self.nodes[node].up else { return Some(format!("{id} is not running")) };
            let status = up.member.status();
            if status.applied != end || status.tail_items > 0 {
                return Some(format!("{id} has applied {} of {end}", status.applied));
            }
            if !status.readable {
                return Some(format!("{id} is not readable"));
            }
            self.see(node, end);
        }
        if self.plane.is_changing() {
            return Some("a membership change is pending".into());
        }
        self.clients.busy().map(|client| format!("client {client} is waiting"))
    }
}
