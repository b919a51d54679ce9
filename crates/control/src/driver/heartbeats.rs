//! Sends this node's heartbeats, and compares the clocks that the heartbeats of other nodes report.

use crate::Inner;
use crate::clocks::LocalClock;
use crate::detector::HEARTBEAT_EVERY_MICROS;
use crate::heartbeat::Heartbeat;
use crate::map::{Map, NodeState};
use crate::message::encode;
use crate::pace::next_beat;
use crate::protocol::PROTOCOL;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

impl Inner {
    /// Sends heartbeats until the node shuts down. Each round also updates the Raft timeouts and the failure detector.
    pub(super) async fn send_heartbeats(self: Arc<Inner>) {
        let every = Duration::from_micros(HEARTBEAT_EVERY_MICROS);
        loop {
            // Update the Raft timeouts together with the heartbeat, so that a follower wakes up only once for
            // both.
            self.update_raft_timeouts();
            self.detector.lock().refresh(&self.map(), self.now());
            self.heartbeat();

            // A new report is sent without waiting for the next regular heartbeat.
            let early = self.heartbeat_now.notified();
            drop(tokio::time::timeout_at(next_beat(every), early).await);
        }
    }

    /// Sends a heartbeat to all nodes, so that each knows which nodes it can hear. Only voters receive the
    /// group reports and the load. Also compares the nodes' clocks, and passes the heartbeat to this node's own
    /// detector.
    fn heartbeat(&self) {
        let map = self.map();
        let now = self.now();
        let hears = self.detector.lock().heard(now);
        self.compare_clocks(&map, now);
        let clock = self.clocks.lock().report(self.own_clock());
        let congested = hears.iter().copied().filter(|store| self.links.is_congested(*store)).collect();

        let mut heartbeat = {
            let mut reports = self.reports.lock();
            reports.prune(&map, now);
            Heartbeat {
                boot: self.boot,
                number: self.heartbeats.fetch_add(1, Relaxed) + 1,
                hears,
                sync_micros: reports.sync_micros(now),
                control_sync_micros: self.log_tree.sync_micros(),
                halted: reports.halted() || self.is_diverged() || self.claims.is_displaced(),
                behind: reports.behind(),
                is_terminating: now < self.terminating_until.load(Relaxed),
                congested,
                map_version: map.version,
                problems: reports.problems(),
                remaining: reports.remaining(),
                clock: Some(clock),
                reports: reports.list(),
                protocol: PROTOCOL,
                zone: self.info.zone.clone(),
                sentinel: self.sentinel.clone(),
                resp_replica: self.resp_replica.clone(),
                synced: self.store.synced(),
                replicas: reports.replicas.clone(),
                available: Some(reports.available.clone()),
                applied_version: reports.applied_version,
                stored_version: reports.stored_version,
                load: reports.load.take(),
            }
        };

        let Ok(for_voters) = encode(&heartbeat) else { return };
        let has_news = self.detector.lock().heartbeat(self.me, heartbeat.clone(), now);
        if has_news {
            self.plan_now.notify_one();
        }

        let for_others = if heartbeat.reports.is_empty() && heartbeat.load.is_none() {
            for_voters.clone()
        } else {
            heartbeat.reports.clear();
            heartbeat.load = None;
            let Ok(for_others) = encode(&heartbeat) else { return };
            for_others
        };

        for (store, row) in &map.nodes {
            if *store != self.me && row.state != NodeState::Left {
                let body = if map.voters.contains(store) { &for_voters } else { &for_others };
                self.links.send(*store, body.clone());
            }
        }
    }

    fn own_clock(&self) -> LocalClock {
        LocalClock {
            store: self.me,
            reading: self.time.machine(),
            agreed_ms: self.time.origin_ms(),
            stored_ms: self.time.stored_ms(),
            is_steady: self.time.is_steady(),
        }
    }

    /// Compares the nodes' clocks. If this node's clock is wrong, its time follows the clocks of the others.
    fn compare_clocks(&self, map: &Map, now: u64) {
        if !map.nodes.contains_key(&self.me) {
            // This node has not joined the cluster yet.
            return;
        }

        let alive = self.detector.lock().heard(now);
        let node_count = map.nodes.values().filter(|row| row.state != NodeState::Left).count();
        let local_clock = self.own_clock();
        let compared = {
            let mut clocks = self.clocks.lock();
            clocks.retain(|store| map.state(store) != NodeState::Left);
            clocks.compare(local_clock, &alive, node_count, self.time.skew_ms())
        };

        let by_clocks = if compared.differ.contains(&self.me) {
            compared.origin_ms
        } else {
            local_clock.reading.origin_ms()
        };
        // An origin is the Unix time of this machine's boot. Without a majority of agreeing clocks, an origin
        // that is already set stays (`None` changes nothing), and otherwise the likeliest is used.
        let origin_ms = match local_clock.agreed_ms {
            _ if compared.has_majority => Some(by_clocks),
            Some(_) => None,
            None => compared.likely_ms,
        };
        self.time.set_cluster_time(origin_ms, compared.has_majority && compared.is_steady);

        if compared.is_known {
            self.knows_clocks.store(true, Relaxed);
        }
        *self.compared.lock() = compared;
    }
}
