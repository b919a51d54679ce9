//! Checks of the properties that all members must agree on.

use kvorum_sync::OpId;

use super::World;
use super::serve::look;
use crate::plan::KEYS;
use crate::tree::{Key, Value};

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
            self.fail(|| format!("history kept: {id} says that it can be read at {op}, and it can't"));
            return;
        };
        // A purged tombstone is indistinguishable from a key that was never written, so ignore the versions
        // of absent keys.
        let shown =
            values.into_iter().map(|(version, value)| (value.map_or(0, |_| version), value)).collect();
        let seen = (applied.digest, shown);
        let known = self.seen.entry(op).or_insert_with(|| seen.clone());
        if *known != seen {
            let known = known.clone();
            self.fail(|| format!("one prefix: at {op} one saw {known:?}, {id} sees {seen:?}"));
        }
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
            let Some(up) = &self.nodes[node].up else { return Some(format!("{id} does not run")) };
            let status = up.member.status();
            if status.applied != end || status.tail_items > 0 {
                return Some(format!("{id} stands at {} of {end}", status.applied));
            }
            if !status.readable {
                return Some(format!("{id} can't be read"));
            }
            self.see(node, end);
        }
        if self.plane.is_changing() {
            return Some("members are still to be changed".into());
        }
        self.clients.busy().map(|client| format!("client {client} waits"))
    }
}
