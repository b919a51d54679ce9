//! The load that a node measures for the planner. A report is sent once, and only to the voters.

use crate::map::ShardId;
use serde::{Deserialize, Serialize};

/// The maximum number of shards in each list of rates.
const RATES_MAX: usize = 1024;

/// A namespace, the index of one of its shards, and a value. Tuples keep the encoded report short.
pub type ShardValue = (u16, u16, u64);

/// The load of a node during its last measuring interval.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LoadReport {
    /// The share of the time in which the network threads were busy, in thousandths.
    pub busy_permille: u64,
    /// The free space on the data directory's device, if it is known.
    pub free_bytes: Option<u64>,
    /// The commands per second that this node's clients sent to leaders, by the shard of their first key.
    pub commands: Vec<ShardValue>,
    /// The commands per second that used shards on both sides of the boundary before a shard.
    pub crossings: Vec<ShardValue>,
    /// The commands per second in ordered pipelines over several shards, by the lowest of those.
    pub pipelined: Vec<ShardValue>,
    /// The round-trip time within which the node reaches a majority, in microseconds.
    pub majority_micros: Option<u64>,
    /// The share of the time in which commands held the latch of a group, in thousandths.
    pub latch_permille: Vec<ShardValue>,
    /// The size of each shard on this node in MiB, omitting zeros.
    pub shard_mib: Vec<ShardValue>,
}

impl LoadReport {
    /// Shortens the lists of rates, so that the voters can process the reports of hundreds of nodes.
    pub(crate) fn bounded(mut self, random: u64) -> LoadReport {
        thin_out(&mut self.commands, random);
        thin_out(&mut self.pipelined, random);
        thin_out(&mut self.crossings, random);
        self
    }
}

/// Returns the shard and the value of each entry.
pub(crate) fn by_shard(values: &[ShardValue]) -> impl Iterator<Item = (ShardId, u64)> {
    values.iter().map(|&(namespace, index, value)| (ShardId { namespace, index }, value))
}

/// Rounds the rates to multiples of a step, and carries each remainder to the next shard. Unlike dropping the
/// lowest rates, this keeps every rate correct on average.
///
/// Rates that become zero are dropped, which leaves at most `RATES_MAX`. A shorter list is not changed.
fn thin_out(rates: &mut Vec<ShardValue>, random: u64) {
    if rates.len() <= RATES_MAX {
        return;
    }

    let step = rates.iter().map(|(_, _, rate)| rate).sum::<u64>().div_ceil(RATES_MAX as u64).max(1);
    let mut carried = random % step;
    rates.retain_mut(|(_, _, rate)| {
        let sum = carried + *rate;
        carried = sum % step;
        *rate = sum - carried;
        *rate > 0
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_report_is_shortened_and_stays_correct_on_average() {
        let commands: Vec<_> = (0..4096).map(|index| (0, index, u64::from(1 + index % 2 * 2))).collect();
        let mut sums = vec![0; commands.len()];
        for random in 0..8 {
            let report = LoadReport { commands: commands.clone(), ..LoadReport::default() }.bounded(random);
            assert!(report.commands.len() <= RATES_MAX);
            by_shard(&report.commands).for_each(|(shard, rate)| sums[usize::from(shard.index)] += rate);
        }
        assert!(commands.iter().zip(sums).all(|((_, _, rate), sum)| sum == rate * 8));
    }
}
