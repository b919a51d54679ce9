//! Applies the changes that split and merge replica groups.
//!
//! ```text
//! Seal ──► every member reports that it has applied the whole log ──► Regroup
//!   └────► a member is missing ─────────────────────────────────────► Unseal
//! ```
//!
//! No node changes its data before `Regroup` is in the map, so giving up is always safe.

use crate::apply::{Answer, refuse};
use crate::change::{Applied, Refused};
use crate::map::{GroupRow, Map, Nomination, Origin, ShardId};
use kvorum_sync::{Epoch, Members, StoreId};

impl Map {
    /// Returns whether the cluster has never had a second node. Its node then writes without replicas, so its
    /// groups can be split or merged without first being sealed (stopped from accepting commands).
    pub(crate) fn is_standalone(&self) -> bool {
        self.nodes.len() == 1
    }

    /// Returns the rows of `groups`, if they are neighbours, are still in the given epochs, and have a
    /// leader, the same members and no learners.
    fn steady_rows(&self, groups: &[(ShardId, Epoch)]) -> Option<Vec<&GroupRow>> {
        let &(mut expected_start, _) = groups.first()?;
        let mut rows: Vec<&GroupRow> = Vec::new();
        for (shard, epoch) in groups {
            let row = self.groups.get(shard).filter(|row| row.register.epoch() == *epoch && row.is_led())?;
            let has_same_members = rows.first().is_none_or(|first| first.members() == row.members());
            if *shard != expected_start || !has_same_members || !row.learners.as_slice().is_empty() {
                return None;
            }
            expected_start.index = row.range(*shard).end();
            rows.push(row);
        }
        Some(rows)
    }

    /// Returns an epoch that no group in `rows` and none of their members' stores has exceeded.
    fn highest_epoch(&self, rows: &[&GroupRow]) -> Epoch {
        let members = rows.iter().flat_map(|row| row.members().as_slice());
        let of_stores = members.filter_map(|store| self.nodes.get(store)).map(|node| node.info.epoch);
        rows.iter().map(|row| row.register.epoch()).chain(of_stores).max().unwrap_or_default()
    }

    /// Seals neighbouring groups for a split or merge, so that they accept no more commands. Their leaders are
    /// nominated again, all in the same new epoch. Returns `Outdated` if the groups have changed since the
    /// proposal.
    pub(crate) fn seal(&mut self, groups: &[(ShardId, Epoch)]) -> Answer {
        let Some(rows) = self.steady_rows(groups) else { return Ok(Applied::Outdated) };
        let above = self.highest_epoch(&rows);

        // Check that a next epoch exists before changing any group, so that either all groups get a new epoch
        // or none does.
        let sealed_in = epoch_after(above)?;

        let leaders: Vec<(StoreId, Members)> = rows
            .iter()
            .filter_map(|row| row.manager().map(|(_, leader)| (leader, row.members().clone())))
            .collect();
        for (&(shard, last), (manager, members)) in groups.iter().zip(leaders) {
            self.nominate(shard, last, above, manager, &members)?;
            if let Some(row) = self.groups.get_mut(&shard) {
                row.sealed_in = Some(sealed_in);
            }
        }
        Ok(Applied::Done)
    }

    pub(crate) fn unseal(&mut self, shard: ShardId) -> Applied {
        let was_sealed = self.groups.get_mut(&shard).and_then(|row| row.sealed_in.take()).is_some();
        if was_sealed { Applied::Done } else { Applied::Outdated }
    }

    /// Completes a split or merge: replaces `groups` by new groups with the same shards and members. `into` has the
    /// number of shards and the first leader of each. Returns `Outdated` if the groups have changed since the
    /// proposal, or if they are not sealed together, which only a standalone node may omit.
    pub(crate) fn regroup(&mut self, groups: &[(ShardId, Epoch)], into: &[(u16, StoreId)]) -> Answer {
        let Some(rows) = self.steady_rows(groups) else { return Ok(Applied::Outdated) };
        let (Some(first), Some(&(mut next_start, _))) = (rows.first(), groups.first()) else {
            return Ok(Applied::Outdated);
        };
        let sealed_in = match first.sealed_in {
            Some(epoch) if rows.iter().all(|row| row.sealed_in == Some(epoch)) => epoch,
            _ if self.is_standalone() => Epoch::ZERO,
            _ => return Ok(Applied::Outdated),
        };

        let members = first.members().clone();
        let shards: u32 = rows.iter().map(|row| u32::from(row.shards)).sum();
        let is_valid = |(count, leader): &(u16, StoreId)| *count > 0 && members.contains(*leader);
        let new_shards: u32 = into.iter().map(|(count, _)| u32::from(*count)).sum();
        if new_shards != shards || !into.iter().all(is_valid) {
            return refuse(
                "the new groups must have the shards of the old ones, and a member as their leader",
            );
        }

        // The new groups must begin above all epochs of the old ones. A value's version consists of an epoch
        // and a serial number, so versions keep rising only if epochs do.
        let origin = Origin { epoch: epoch_after(self.highest_epoch(&rows))?, sealed_in };

        let mut successors = Vec::new();
        for &(count, manager) in into {
            let mut row = GroupRow { origin: Some(origin), ..GroupRow::new(count, members.clone()) };
            let nominated = row.register.nominate(origin.epoch, members.clone());
            let (epoch, membership) = nominated.map_err(|error| Refused(error.to_string()))?;
            row.nomination = Some(Nomination { epoch, manager, membership, led: false });
            successors.push((next_start, row));
            next_start.index += count;
        }

        for (shard, _) in groups {
            self.groups.remove(shard);
        }
        self.groups.extend(successors);
        Ok(Applied::Done)
    }
}

fn epoch_after(epoch: Epoch) -> Result<Epoch, Refused> {
    Epoch::new(epoch.get() + 1).ok_or_else(|| Refused(format!("epoch {} is the last one", epoch.get())))
}
