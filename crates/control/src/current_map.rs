//! Reads the map linearizably, for results that must not depend on the age of this node's copy.
//!
//! The Raft leader confirms with a majority that it still leads, and sends its map if the caller's is older.
//! Nothing is written to the log.

use super::{Control, ControlError, Inner};
use crate::map::Map;
use crate::message::{Call, decode, encode};
use kvorum_catalog::tasks::Boxed;
use kvorum_sync::StoreId;
use openraft::ReadPolicy;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

/// The timeout for one attempt, and for all attempts together, which allows for two elections.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
const DEADLINE: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(50);

impl Control {
    /// Returns a map with every change that was acknowledged, by any node, before this call. The Raft leader must
    /// confirm the map for that. Confirmations are numbered and run one at a time, so concurrent callers can share one.
    ///
    /// # Errors
    /// [`ControlError::Unknown`] if no leader with a majority replies in time.
    pub fn current_map(&self) -> Boxed<'_, Result<Arc<Map>, ControlError>> {
        Box::pin(async move {
            let inner = &self.0;
            let reads = &self.0.map_reads;

            // A confirmation that has already begun may miss a change that precedes this call.
            let needed = reads.begun.load(SeqCst) + 1;
            let mut last_error = "there is no leader".to_owned();

            let attempts = async {
                let mut confirmed = reads.confirmed.lock().await;
                let mut round = 0;
                while *confirmed < needed {
                    let number = reads.begun.fetch_add(1, SeqCst) + 1;
                    round += 1;
                    match inner.confirm_map(Some(round)).await {
                        Ok(()) => *confirmed = number,
                        Err(error) => {
                            last_error = error;
                            tokio::time::sleep(PAUSE).await;
                        }
                    }
                }
            };

            match tokio::time::timeout(inner.time_limit(DEADLINE), attempts).await {
                Ok(()) => inner.await_migrated_map().await,
                Err(_) => Err(ControlError::Unknown(last_error)),
            }
        })
    }

    /// Returns the nodes that have not reported that they use the namespaces of this version of the map.
    pub fn nodes_behind(&self, version: u64) -> Vec<StoreId> {
        let map = self.map();
        let detector = self.0.detector.lock();

        let others = map.addresses().into_iter().map(|(store, _)| store).filter(|store| *store != self.0.me);
        others.filter(|store| detector.applied_version(*store) < version).collect()
    }
}

impl Inner {
    /// Makes one attempt to bring this node's map up to date. The Raft leader confirms with a majority that it still
    /// leads. Any other node asks the leader for its map, and publishes it if it is newer.
    ///
    /// `round` numbers the caller's attempts. If it is given, the nodes that this one hears take turns to relay the
    /// call.
    pub(super) async fn confirm_map(&self, round: Option<usize>) -> Result<(), String> {
        let timeout = self.time_limit(ATTEMPT_TIMEOUT);
        if !self.map().is_founded() {
            return Err("this node has no cluster yet".to_owned());
        }

        if self.leads() {
            let confirmed =
                tokio::time::timeout(timeout, self.raft.ensure_linearizable(ReadPolicy::ReadIndex)).await;
            // This error reaches clients. Raft's own text is replaced, because it dumps the state of every member.
            return match confirmed {
                Ok(Ok(_)) => Ok(()),
                Ok(Err(_)) | Err(_) => Err("no majority of the voters has confirmed the leader".to_owned()),
            };
        }

        let leader = self.leader().filter(|leader| self.links.is_up(*leader));
        let (to, call) = match (leader, round) {
            // Every other round tries a relay, because the link to the leader may have just failed.
            (Some(leader), _) if round.is_none_or(|round| round % 2 == 1) => {
                (leader, Call::CurrentMap { known: self.map().version, may_relay: false })
            }
            _ => {
                let mut others = self.detector.lock().heard(self.now());
                others.retain(|store| *store != self.me);
                let relay = round.and_then(|round| others.get(round / 2 % others.len().max(1)));
                let relay = *relay.ok_or("there is no leader")?;
                (relay, Call::CurrentMap { known: self.map().version, may_relay: true })
            }
        };

        let reply = self.links.call(to, encode(&call)?, timeout).await.map_err(|error| error.to_string())?;
        if let Some(map) = decode::<Option<Map>>(&reply)? {
            self.adopt_fetched(to, map, timeout).await?;
        }
        Ok(())
    }

    /// Handles [`Call::CurrentMap`]. Returns the map if it is newer than the version `known`. With `may_relay`, a node
    /// that does not lead asks the leader on the caller's behalf, but never through a further relay.
    pub(super) async fn current_map_for(
        &self,
        known: u64,
        may_relay: bool,
    ) -> Result<Option<Arc<Map>>, String> {
        if !may_relay && !self.leads() {
            return Err("the called node does not lead the control plane".to_owned());
        }

        self.confirm_map(None).await?;
        Ok(Some(self.map()).filter(|map| map.version > known))
    }
}
