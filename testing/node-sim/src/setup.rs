//! Derives the settings of the cluster and its hardware from a seed.

use crate::dice::{Dice, rng_for};
use fastrand::Rng;
use kvorum_sim_machines::NetworkSettings;
use kvorum_sim_machines::protocol::{Conditions, Scheduling};
use std::time::Duration;

/// A peer port outside loopback needs a secret.
const SECRET: [&str; 2] = ["--cluster-secret", "the secret of a simulated cluster"];

/// The settings of the cluster.
#[derive(Debug, Clone)]
pub(crate) struct Setup {
    pub(crate) seed: u64,
    pub(crate) nodes: usize,
    /// Whether the first node starts alone and the others join it. Otherwise all know each other from the start.
    pub(crate) grows: bool,
    /// Whether the nodes listen for other nodes. A standalone node may do so too.
    pub(crate) has_peer_port: bool,
    pub(crate) has_zones: bool,
    /// Whether the cluster begins with an upgrade that is not finalized.
    pub(crate) is_upgrading: bool,
    /// The number of replica groups of database 0, or `auto`.
    pub(crate) groups: &'static str,
    pub(crate) flags: Vec<&'static str>,
    /// The seed of the nodes' budgets and page sizes, or 0 for the usual ones.
    pub(crate) threshold_seed: u64,
    /// The factor for the pauses of the clients. Under a light load groups become idle between requests, and a
    /// fault takes less real time.
    pub(crate) pause_factor: u32,
    pub(crate) hardware: Hardware,
}

#[derive(Debug, Clone)]
pub(crate) struct Hardware {
    pub(crate) network: NetworkSettings,
    /// The additional latency between nodes. It lets a client's next request overtake the messages of its last one.
    pub(crate) distance: Duration,
    pub(crate) scheduling: Scheduling,
    pub(crate) conditions: Conditions,
}

impl Setup {
    pub(crate) fn is_standalone(&self) -> bool {
        self.nodes == 1
    }
}

/// Returns the settings of a node that stays alone.
pub(crate) fn draw_standalone_setup(seed: u64) -> Setup {
    let mut rng = rng_for(seed, "standalone setup");
    // The models allow no loss, and there is no other replica.
    let mut flags = vec!["--durability", "synced"];
    flags.extend(["--memory", rng.pick(&["64MiB", "256MiB"])]);
    flags.extend(["--threads", rng.pick(&["1", "2", "0"])]);
    flags.extend(SECRET);
    if rng.chance(0.7) {
        flags.push("--stress");
    }

    Setup {
        nodes: 1,
        grows: false,
        has_peer_port: rng.bool(),
        has_zones: false,
        is_upgrading: false,
        flags,
        ..draw_setup(seed)
    }
}

pub(crate) fn draw_setup(seed: u64) -> Setup {
    let mut rng = rng_for(seed, "setup");
    let groups = rng.pick(&["1", "1", "2", "2", "3", "4", "8", "auto"]);
    let mut flags =
        vec!["--memory", rng.pick(&["64MiB", "256MiB"]), "--threads", rng.pick(&["1", "1", "2", "0"])];
    flags.extend([
        "--database-shards",
        rng.pick(&["8", "16"]),
        "--durability",
        rng.pick(&["synced", "written"]),
    ]);
    let switches = [
        (0.7, &["--stress"][..]),
        (1.0, &SECRET),
        (if groups == "auto" { 0.8 } else { 0.0 }, &["--eager-planner"]),
    ];
    flags.extend(
        switches.into_iter().filter(|(probability, _)| rng.chance(*probability)).flat_map(|(_, words)| words),
    );
    Setup {
        seed,
        nodes: rng.pick(&[3, 3, 3, 3, 4, 5]),
        grows: rng.chance(0.35),
        has_peer_port: true,
        has_zones: rng.chance(0.2),
        is_upgrading: rng.chance(0.5),
        groups,
        flags,
        threshold_seed: if rng_for(seed, "thresholds").chance(0.7) { seed } else { 0 },
        pause_factor: rng.pick(&[1, 2, 4, 8]),
        hardware: draw_hardware(&mut rng_for(seed, "hardware")),
    }
}

fn draw_hardware(rng: &mut Rng) -> Hardware {
    let network = NetworkSettings {
        latency: Duration::from_micros(rng.pick(&[40, 200, 200, 1_000, 4_000])),
        loss: rng.pick(&[0.0, 0.0, 0.0003]),
        fragmentation: rng.pick(&[0.0, 0.02]),
        window_bytes: rng.pick(&[32 << 10, 256 << 10, 4 << 20]),
    };
    let scheduling = Scheduling {
        cores: rng.pick(&[1, 2, 3]),
        preemption: rng.pick(&[0.0, 0.01, 0.1]),
        stall: rng.pick(&[0.0, 0.0002, 0.002]),
        stall_max: Duration::from_millis(rng.pick(&[2, 30])),
    };
    let conditions = Conditions {
        sync_time: Duration::from_micros(rng.pick(&[60, 500, 500, 3_000, 8_000])),
        cache_miss: rng.pick(&[0.0, 0.1, 0.7]),
        ..Conditions::default()
    };
    let distance = Duration::from_millis(rng.pick(&[0, 1, 2, 3]));
    Hardware { network, distance, scheduling, conditions }
}
