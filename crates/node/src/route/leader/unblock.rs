//! Does what a command on a leader needs before it can be evaluated again.

use super::leader_executor::{LeaderExecutor, NotExecuted};
use super::pieces::ReplicatedWriter;
use super::prefetched::{CacheMiss, Prefetched};
use crate::route::gateway::retry::is_long_timeout;
use crate::route::wire::forward_codec::CommandOutcome;
use crate::route::wire::hindrance::Hindrance;
use crate::runtime::now;
use kvorum_catalog::Error;
use kvorum_catalog::tasks::spawn_blocking;
use kvorum_execute::disk::{Fetched, Prefetch, Work};
use kvorum_model::Reply;
use kvorum_replica::ShardReplica;
use std::time::Duration;

/// How often, and how many times, a finished long command checks whether the leader can take its write.
const CAPACITY_CHECK_EVERY: Duration = Duration::from_millis(2);
const CAPACITY_CHECKS_MAX: u32 = 2_500;

impl LeaderExecutor<'_> {
    /// Does what a command needs before it can be evaluated again, such as a disk read or a wait for locks. Returns the
    /// state for that evaluation, or the command's outcome if there is to be none. `advanced` means that `prefetched`
    /// belongs to earlier commands.
    pub(crate) async fn unblock(
        &self,
        miss: CacheMiss,
        mut prefetched: Prefetched,
        advanced: bool,
    ) -> Result<Prefetched, CommandOutcome> {
        let (_, work) = &miss;
        match work {
            Work::AllShards => Err(CommandOutcome::OtherGroups),
            Work::Long(_) | Work::Turn(_) if !self.may_take_long() => Err(CommandOutcome::NeedsTime),
            Work::Unlock(keys) => {
                if advanced {
                    prefetched.fetched = Fetched::default();
                    prefetched.reservations = Vec::new();
                }

                let reservation = Box::pin(self.await_unlock(keys)).await?;
                prefetched.reservations.push(reservation);
                Ok(prefetched)
            }
            _ => self.prefetch_values(miss, prefetched, advanced).await.map_err(CommandOutcome::Reply),
        }
    }

    /// Like [`LeaderExecutor::unblock`], if `prefetched` belongs to the command that is still waiting.
    pub(super) fn unblock_same_command(
        &self,
        miss: CacheMiss,
        prefetched: Prefetched,
    ) -> impl Future<Output = Result<Prefetched, CommandOutcome>> {
        self.unblock(miss, prefetched, false)
    }

    /// Returns whether the gateway node waits as long as for a long command.
    pub(super) fn may_take_long(&self) -> bool {
        is_long_timeout(self.until.micros_since(now()))
    }

    /// Waits a limited time until the leader can take a write. A request that is refused for lack of capacity
    /// starts again from the beginning, which would waste the work of a long command.
    async fn await_capacity(&self) {
        let has_capacity = |replica: &mut ShardReplica| {
            replica.capacity().map_err(|_| NotExecuted::Retry(Hindrance::Overloaded))
        };

        for _ in 0..CAPACITY_CHECKS_MAX {
            if !matches!(self.at_leader(|replica, _, _, _| has_capacity(replica)), Err(NotExecuted::Retry(_)))
            {
                return;
            }
            tokio::time::sleep(CAPACITY_CHECK_EVERY).await;
        }
    }

    /// Performs the disk read or other work that a command is waiting for, on a thread that may block.
    /// `advanced` means that the data in `prefetched` was read for earlier commands, so it is discarded.
    async fn prefetch_values(
        &self,
        (epoch, mut work): CacheMiss,
        prefetched: Prefetched,
        advanced: bool,
    ) -> Result<Prefetched, Reply> {
        let Prefetched { epoch: former_epoch, fetched, seeds, reservations } = prefetched;
        let still_valid = if advanced || former_epoch != epoch { Fetched::default() } else { fetched };

        // A long command may stage a large collection in pieces, which must go through the group's log.
        if let Work::Long(job) = &mut work {
            job.writer = Some(Box::new(ReplicatedWriter::new(self, epoch)));
        }
        let mut prefetch = Prefetch::new(&self.node.inner.local, work, still_valid);
        // A long unit has been queued by now, which keeps transactions across groups away instead.
        drop(reservations);

        if let Some(fetched) = prefetch.try_without_blocking().await {
            return Ok(Prefetched { epoch, fetched, seeds, reservations: Vec::new() });
        }

        // If this future is dropped, the guard tells a long command that its result is no longer wanted.
        let _interest = prefetch.interest();
        prefetch.wait_for_turn().await;
        let reading = spawn_blocking(move || prefetch.run());
        let mut fetched = reading.await.map_err(|error| Error::Storage(error.to_string()).reply())?;
        if fetched.long.has_run() {
            Box::pin(self.await_capacity()).await;
        }

        match fetched.error.take() {
            // The replica is damaged. Drop the error: the caller evaluates again, and is then told to wait
            // for the next leader.
            Some(_) if self.is_damaged() && self.cluster.control.has_successor(self.shard) => {
                Ok(Prefetched::default())
            }
            Some(error) => Err(error.reply()),
            None => Ok(Prefetched { epoch, fetched, seeds, reservations: Vec::new() }),
        }
    }
}
