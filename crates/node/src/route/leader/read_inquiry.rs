//! Asks the leader which keys have changed, once for the follower reads of all connections that are ready on
//! a thread. The question is sent after the last of these reads has arrived, so its answer is valid for each.

use super::leader_executor::LeaderExecutor;
use super::waiting::{JoinedRead, KeyStates, stripe};
use crate::runtime::now;
use kvorum_replica::{Done, ReplicaInput};
use kvorum_sync::{KeyHash, ReadScope, ShortList};
use kvorum_transport::gather;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// The maximum number of reads that join the question of another, and of keys in each of them. The leader
/// looks all keys up under its latch.
const JOINED_READS_MAX: usize = 127;
const JOINED_KEYS_MAX: usize = 128;

impl LeaderExecutor<'_> {
    /// Returns the state of `keys` once this replica has their last committed writes. Returns `None` if the
    /// leader must serve the read, which includes the case that the read that asked for it was cancelled.
    pub(super) async fn key_states(&self, mut keys: Vec<KeyHash>) -> Option<Arc<KeyStates>> {
        if keys.len() > JOINED_KEYS_MAX {
            return self.ask_about(keys).await;
        }
        let mut joined = match self.join_or_open(&mut keys)? {
            Inquiry::Joined(answer) => {
                return tokio::time::timeout(self.time_left(), answer).await.ok()?.ok();
            }
            Inquiry::Opened(joined) => joined,
        };
        gather(|| joined.len()).await;
        let mut others = Vec::with_capacity(joined.len());
        while let Ok(read) = joined.try_recv() {
            keys.extend(read.keys);
            others.push(read.answer);
        }
        drop(joined);
        let states = self.ask_about(keys).await?;
        // A read whose client has disconnected no longer waits for the answer.
        others.into_iter().for_each(|other| drop(other.send(Arc::clone(&states))));
        Some(states)
    }

    /// Moves `keys` to a question that this thread is about to send, or opens one that others can join.
    fn join_or_open(&self, keys: &mut Vec<KeyHash>) -> Option<Inquiry> {
        let inquiries = &mut self.node.inner.batcher.stripes.get(stripe())?.lock().inquiries;
        let of_group = inquiries.iter().filter(|(shard, _)| *shard == self.shard);
        if let Some(place) = of_group.rev().find_map(|(_, open)| open.try_reserve().ok()) {
            let (answer, answered) = oneshot::channel();
            place.send(JoinedRead { keys: std::mem::take(keys), answer });
            return Some(Inquiry::Joined(answered));
        }
        let (open, joined) = mpsc::channel(JOINED_READS_MAX);
        inquiries.retain(|(_, open)| !open.is_closed());
        inquiries.push((self.shard, open));
        Some(Inquiry::Opened(joined))
    }

    async fn ask_about(&self, mut keys: Vec<KeyHash>) -> Option<Arc<KeyStates>> {
        keys.sort_unstable();
        keys.dedup();
        let mut wait = self.cluster.completions.begin();
        let (token, what) = (wait.token()?, ReadScope::Keys(ShortList::of(&keys)));
        let group = self.cluster.with_replica(self.shard, |replica, now, out| {
            // Reads that need no label ignore the pending writes in the answer.
            replica.step(now, ReplicaInput::FollowerRead { token, what, labelled: true }, out);
            replica.group()
        })?;
        let answers = tokio::time::timeout(self.time_left(), wait).await.ok()?;
        let (_, Done::ReadHere { applied, keys: states }) = answers.into_iter().next()? else { return None };
        Some(Arc::new(KeyStates { group, applied, keys, states }))
    }

    fn time_left(&self) -> Duration {
        Duration::from_micros(self.until.micros_since(now()))
    }
}

/// The role of a read in a question to the leader.
enum Inquiry {
    Opened(mpsc::Receiver<JoinedRead>),
    Joined(oneshot::Receiver<Arc<KeyStates>>),
}
