//! A node that is cut off from its cluster cannot know whether a user has been deleted or has lost
//! rights. After a while it stops serving all users but `default`, until it reaches a majority again.

use crate::shared::Shared;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// For how many seconds a node may be isolated before it refuses users.
const SECONDS_MAX: u32 = 10;

/// Runs until the server ends.
pub(crate) async fn watch(shared: Arc<Shared>) {
    let mut ticks = tokio::time::interval(Duration::from_secs(1));
    let mut seconds: u32 = 0;
    while shared.node.is_clustered() {
        // Ticks missed while the process was paused fire immediately, so the pause counts if the node is
        // still cut off.
        ticks.tick().await;
        seconds = if shared.node.reaches_majority() { 0 } else { seconds.saturating_add(1) };
        let is_stale = seconds >= SECONDS_MAX;
        if shared.acl.is_stale.swap(is_stale, Relaxed) != is_stale {
            shared.renew_sessions();
        }
    }
}
