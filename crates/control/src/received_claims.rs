//! What a node remembers of the [claims](crate::claims) of other clusters.

use crate::message::Claim;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;
use tokio::sync::watch;

/// How long an empty node that was told to found a cluster by itself waits for a claim first.
const FOUNDING_DELAY: Duration = Duration::from_secs(1);

/// The claims that this node has received.
pub(super) struct ReceivedClaims {
    /// The last claim, and the time of its arrival.
    pub(super) last: watch::Sender<Option<(Claim, u64)>>,
    /// Stays set until the process ends, because a claim also ceases when the network fails.
    pub(super) is_displaced: AtomicBool,
    pub(super) started: u64,
    pub(super) started_empty: bool,
}

impl ReceivedClaims {
    pub(super) fn new(started: u64, started_empty: bool) -> ReceivedClaims {
        ReceivedClaims {
            last: watch::Sender::new(None),
            is_displaced: AtomicBool::new(false),
            started,
            started_empty,
        }
    }

    pub(super) fn is_displaced(&self) -> bool {
        self.is_displaced.load(SeqCst)
    }

    /// Waits up to `FOUNDING_DELAY` for an existing cluster to claim this node, before the node founds a cluster of its
    /// own. Returns that claim, if any. Only a node that started without data waits.
    pub(super) async fn before_founding(&self) -> Option<Claim> {
        if !self.started_empty {
            return None;
        }

        tokio::time::timeout(FOUNDING_DELAY, self.wait()).await.ok()?
    }

    /// Waits without a timeout until a cluster has claimed this node, and returns that claim.
    pub(super) async fn wait(&self) -> Option<Claim> {
        let mut claims = self.last.subscribe();
        let last = claims.wait_for(Option::is_some).await.ok()?;
        last.clone().map(|(claim, _)| claim)
    }
}
