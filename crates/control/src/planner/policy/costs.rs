//! Estimates how much a split relieves its leader. The costs are relative to that of a simple command in one group.

use super::loads::FOLLOWER_COST;
use super::pass::{Group, Pass};
use super::splits::Cut;

/// The cost of receiving a command from a client and forwarding it. In `scripts/bench/capacity --layouts 3x1`, that is
/// the rate with all clients at the leader, divided by that with all at a follower: 0.8 to 1.
const FORWARD_COST: f64 = 0.9;

/// The additional cost of a command that uses two groups, estimated from its four messages that no other command shares.
const CROSSING_COST: f64 = 8.0;

/// The share of its leader's load that a split must be expected to remove.
const RELIEF_MIN: f64 = 0.1;

impl Pass<'_> {
    /// Returns whether moving the smaller part of a group to another node is expected to be worth its costs.
    ///
    /// `cut` is the proposed boundary between the two parts. Costs are relative to that of a simple command.
    pub(super) fn split_pays_off(&self, group: &Group<'_>, cut: &Cut) -> bool {
        let usage = group.usage;
        let rate = usage.rate.max(1.0);

        // The time under the latch moves completely. The rest is the handling of commands and messages.
        let handling = rate / usage.work().max(1.0);
        // The share of the moved load that the old leader keeps: it follows the new group, and forwards the
        // commands that its own clients send there.
        let stays = handling * (FOLLOWER_COST + (FORWARD_COST - FOLLOWER_COST) * usage.received / rate);
        // The new load from commands that would use both groups.
        let added = usage.load * handling * CROSSING_COST * cut.crossing() / rate;
        let relief = cut.smaller(|usage| usage.load) * (1.0 - stays) - added;

        // A load that is derived from the rate alone has none of these costs.
        self.limits.full_rate.is_some() || relief >= RELIEF_MIN * self.headroom.load(group.leader)
    }
}
