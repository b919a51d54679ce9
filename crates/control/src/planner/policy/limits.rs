//! The thresholds and time windows of the decisions about load and size. Each threshold is far from the one of
//! the opposite decision, so that noise cannot cause both in turn.

/// A node, or the latch of a group, is overloaded above this share of its time. The server activates more
/// threads at the same share, so a node that stays above it has no more.
pub(super) const OVERLOADED: f64 = 0.7;
/// A change that relieves no overloaded node may raise the load of a node up to this share.
pub(super) const COMFORTABLE: f64 = 0.5;
/// Neighbouring groups are merged if their combined load is below this share.
pub(super) const IDLE: f64 = OVERLOADED / 2.0;
/// After taking over a group, a node may have at most this fraction of the load that the former leader had.
pub(super) const IMPROVEMENT: f64 = 0.85;
/// The factor by which each recent overload of a node lowers that fraction.
pub(super) const CAUTION: f64 = 0.75;
/// The lowest load that is worth a move of its leader.
pub(super) const MOVED_MIN: f64 = 0.005;
/// The lowest load that is worth a group of its own.
pub(super) const SPLIT_OFF_MIN: f64 = 0.05;
/// A group with less load than this may be led by any node.
pub(super) const NEGLIGIBLE: f64 = 0.001;

/// A group is split only at a boundary that less than this share of its commands cross.
pub(super) const CROSSING_LOW: f64 = 0.02;
/// Two groups are merged if more than this share of their commands cross the boundary between them.
pub(super) const CROSSING_HIGH: f64 = 0.1;
/// The commands per second below which the samples are too few to show a share.
pub(super) const RATE_MIN: f64 = 20.0;

/// The size above which a group is split.
pub(super) const GROUP_BYTES_MAX: u64 = 16 << 30;
/// The size below which splitting a group does not help a full disk.
pub(super) const GROUP_BYTES_MIN: u64 = 1 << 30;

/// The maximum number of decisions that run at a time.
pub(super) const RUNNING_MAX: usize = 128;

/// The limits that tests can lower. Times are in microseconds.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    /// The interval at which the nodes report their load, and at which the planner decides.
    pub report_every: u64,
    /// The time constant of the moving averages.
    pub smoothing: u64,
    /// How long a node must have been running, and a group must have had its leader, to be part of a decision.
    pub settled: u64,
    /// How long an overload or an excessive size must last.
    pub overloaded_for: u64,
    /// How long the groups of a split must run undisturbed before they are compared with the former group.
    pub tried_for: u64,
    /// How long many commands must have crossed a boundary.
    pub crossed_for: u64,
    /// How long groups must have been idle, and the duration of a first hold.
    pub rest: u64,
    /// How often the duration of a hold may double.
    pub doublings_max: u32,
    /// If set, this many commands per second count as a fully busy node, whatever its threads report.
    pub full_rate: Option<f64>,
}

impl Limits {
    /// Returns the usual limits, or with `is_eager` those with which light load causes decisions within seconds.
    pub(crate) fn new(is_eager: bool) -> Limits {
        let seconds = |usual: u64, eager: u64| 1_000_000 * if is_eager { eager } else { usual };
        Limits {
            report_every: seconds(3, 1),
            smoothing: seconds(6, 2),
            settled: seconds(10, 3),
            overloaded_for: seconds(60, 3),
            tried_for: seconds(75, 8),
            crossed_for: seconds(30, 2),
            rest: seconds(600, 15),
            doublings_max: if is_eager { 0 } else { 8 },
            full_rate: is_eager.then_some(200.0),
        }
    }
}
