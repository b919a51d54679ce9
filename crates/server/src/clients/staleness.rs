//! Watches whether changes to users reach this node.
//!
//! A node that is cut off from its cluster, or that the cluster map does not reach, cannot know whether a user has been
//! deleted or has lost rights. After a while it stops serving all users but `default`, until it has caught up.

use super::renewal::reload_users;
use crate::acl::trust::POLL_EVERY;
use crate::base::time;
use crate::shared::Shared;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a node may be cut off from its cluster before it refuses all users but `default`.
const ISOLATED_MAX: Duration = Duration::from_secs(10);

const CHECK_EVERY: Duration = Duration::from_secs(1);

/// How long the node trusts its copy of the users after checking it. A longer gap between two checks means
/// that the process was paused.
const CHECK_VALID_FOR: Duration = Duration::from_secs(4);

/// How long a node tries to catch up with changes to users after the process has started or resumed, before
/// it continues with its local copy.
const CATCH_UP_WITHIN: Duration = Duration::from_secs(2);

/// The time allowed for a process that resumes from a pause to read the outdated heartbeats that other nodes
/// sent in the meantime.
const BACKLOG_READ_WITHIN: Duration = Duration::from_millis(500);

/// A version of the cluster map that this node did not have yet when it was the newest one.
struct AwaitedMap {
    version: u64,
    announced_at: Instant,
}

/// Periodically checks whether this node's copy of the users is current, until the server stops. A node whose copy may
/// be older than `ISOLATED_MAX` is marked stale, and then refuses all users but `default`. Returns at
/// once without a cluster.
///
/// Each check also extends the `trust`, a short deadline after which requests wait for the next check. It lapses at the
/// start and when the process is paused, and the node then gets a moment to catch up before it serves clients again.
pub(crate) async fn watch(shared: Arc<Shared>) {
    let node = &shared.node;
    let trust = &shared.acl.trust;
    if !node.is_clustered() {
        return;
    }

    // Wait until a joining node has received the cluster's users. It has no stored users to fall back on, and
    // by its own settings it might need no password at all.
    while !node.started_with_users() && !node.has_current_users() {
        sleep(POLL_EVERY).await;
    }

    // The latest time at which the node's users are known to have been current.
    let mut current_at = time::now();
    let mut awaited: Option<AwaitedMap> = None;
    loop {
        let has_lapsed = !trust.is_checked();
        if has_lapsed {
            let deadline = time::now() + CATCH_UP_WITHIN;
            while !node.has_current_users() && time::now() < deadline {
                sleep(POLL_EVERY).await;
            }
        }

        // While the map keeps changing, a node may be slightly behind at every check. Its users are then as recent as the
        // announcement of the last version that it has received.
        if let Some(received) = awaited.take_if(|awaited| node.has_map_version(awaited.version)) {
            current_at = current_at.max(received.announced_at);
        }
        if node.has_current_users() {
            current_at = time::now();
        } else if awaited.is_none() && !has_lapsed {
            let announced_at = time::now();
            awaited = node.announced_map_version().map(|version| AwaitedMap { version, announced_at });
        }

        reload_users(&shared);
        let is_stale = is_stale(current_at);
        let has_changed = shared.acl.is_stale.swap(is_stale, Relaxed) != is_stale;
        if has_changed || has_lapsed {
            shared.invalidate_sessions();
        }

        trust.set(CHECK_VALID_FOR);
        sleep(CHECK_EVERY).await;
        // If the trust has lapsed, the process was paused. It must first read the heartbeats that are outdated by now.
        if !trust.is_checked() {
            sleep(BACKLOG_READ_WITHIN).await;
        }
    }
}

fn is_stale(current_at: Instant) -> bool {
    current_at.elapsed() >= ISOLATED_MAX
}
