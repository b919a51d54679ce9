//! Tells the nodes that take part in a backup that its coordinator is still running.

use super::part::{BackupCall, BackupRequest};
use crate::runtime::Cluster;
use kvorum_catalog::{Error, Result};
use kvorum_sync::{Lane, StoreId};
use kvorum_transport::Channel;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

const INTERVAL: Duration = Duration::from_secs(1);

/// A node gives up its part of a backup after this many rounds of upkeep without a heartbeat. A round takes a
/// second, but unlike time, rounds do not pass while the node itself is suspended.
pub(super) const SILENT_ROUNDS_MAX: u32 = 10;

/// After this many such rounds, the part yields to another backup. The request that ends a backup may have been lost.
pub(super) const SILENT_ROUNDS_TO_YIELD: u32 = 3;

/// Sends heartbeats until it is dropped. They come from a thread of their own, because the backup's thread may
/// wait for a flush or for its client.
pub(super) struct Heartbeats {
    _running: oneshot::Sender<()>,
}

impl Heartbeats {
    /// Starts a thread that tells the other nodes among `stores`, every `INTERVAL`, that the coordinator of `backup` is
    /// still running. It ends when the result is dropped.
    pub(super) fn start(cluster: &Arc<Cluster>, backup: u64, stores: Vec<StoreId>) -> Result<Heartbeats> {
        let failed = |error| Error::Storage(format!("cannot start a thread for the backup: {error}"));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().map_err(failed)?;

        let (running, mut ended) = oneshot::channel();
        let cluster = Arc::clone(cluster);
        let body = BackupCall::new(backup, BackupRequest::Alive).encode();

        let send = async move {
            // Dropping the sender completes `ended`, so each timeout means that the backup is still running.
            while tokio::time::timeout(INTERVAL, &mut ended).await.is_err() {
                let call = |store: &StoreId| {
                    cluster.transport.call(*store, Lane::Data(0), Channel::Shard, body.clone(), INTERVAL)
                };
                // A node that misses too many of these fails the backup's next request.
                let others = stores.iter().filter(|store| **store != cluster.me);
                others.map(call).collect::<JoinSet<_>>().join_all().await;
            }
        };

        let thread = std::thread::Builder::new().name("backup-alive".to_owned());
        thread.spawn(move || runtime.block_on(send)).map_err(failed)?;
        Ok(Heartbeats { _running: running })
    }
}
