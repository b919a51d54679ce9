//! A ring buffer that holds the last hour of a node's metrics. Each entry, called a point, has one value per
//! time series.

use crate::observe::command_stats::{NamespaceCounts, percentile};
use kvorum_node::Durations;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::Instant;

/// The number of samples that the metrics history keeps: an hour of them, one every five seconds.
pub(crate) const POINTS_MAX: usize = 720;

/// The number of time series in the metrics history.
pub(crate) const SERIES_COUNT: usize = 40;

/// One sample of the metrics history, with one value for each time series. NaN marks a gap.
type Point = [f64; SERIES_COUNT];

/// The raw value of a metric at one moment, from which the next value of its time series is computed.
pub(super) enum Reading {
    /// A cumulative counter. The time series shows its rate per second.
    Total(f64),
    /// A gauge, which the time series shows unchanged; `None` if its value is unknown.
    Now(Option<f64>),
    /// A latency histogram and a quantile in thousandths. The time series shows that quantile, in
    /// microseconds.
    Times(Box<Durations>, u64),
}

/// The memory that the metrics history takes when it is full, in bytes.
pub(crate) const HISTORY_BYTES_MAX: u64 = (POINTS_MAX * size_of::<Point>()) as u64;

/// The node's metrics of the last hour, sampled at regular intervals.
#[derive(Default)]
pub(crate) struct History {
    state: Mutex<State>,
    was_requested: AtomicBool,
}

#[derive(Default)]
struct State {
    before: Option<PreviousSample>,
    points: VecDeque<Point>,
    /// The time of the newest sample in the metrics history, in Unix milliseconds.
    end_ms: u64,
    /// Reads and writes per second, by namespace.
    namespaces: BTreeMap<String, [f64; 2]>,
}

/// The raw metric values of the previous sample, which are needed to turn cumulative counters into rates.
struct PreviousSample {
    at: Instant,
    readings: Vec<Reading>,
    namespaces: BTreeMap<String, NamespaceCounts>,
}

/// The newest sample in the metrics history.
pub(crate) struct LatestPoint {
    point: Option<Point>,
    /// Reads and writes per second, by namespace.
    pub(crate) namespaces: BTreeMap<String, [f64; 2]>,
}

/// An extract of the metrics history: the values of the requested time series, oldest first.
#[derive(Debug, PartialEq)]
pub(crate) struct SeriesValues {
    /// The time of the newest value of each time series, in Unix milliseconds.
    pub(crate) end_ms: u64,
    pub(crate) series: Vec<Vec<f64>>,
}

impl LatestPoint {
    /// Returns the newest value of the time series at `index`, if there is one.
    pub(super) fn get(&self, index: usize) -> Option<f64> {
        self.point?.get(index).copied().filter(|value| value.is_finite())
    }
}

impl History {
    /// Adds a point (one value for each time series) from the change between the previous readings and these, and
    /// updates the operation rates of the namespaces. The first call only stores the readings. Missed steps become
    /// gaps.
    pub(super) fn add(
        &self,
        readings: Vec<Reading>,
        namespaces: BTreeMap<String, NamespaceCounts>,
        step: Duration,
        now: Instant,
        unix_ms: u64,
    ) {
        let mut state = self.state.lock();
        if let Some(before) = state.before.take() {
            let seconds = now.duration_since(before.at).as_secs_f64().max(f64::MIN_POSITIVE);
            let steps = (seconds / step.as_secs_f64().max(f64::MIN_POSITIVE)).round();
            for _ in 1..(steps as usize).min(POINTS_MAX) {
                state.push([f64::NAN; SERIES_COUNT]);
            }

            let mut point = [f64::NAN; SERIES_COUNT];
            for ((value, reading), before) in point.iter_mut().zip(&readings).zip(&before.readings) {
                *value = rounded(reading.since(before, seconds));
            }
            state.push(point);
            state.end_ms = unix_ms;

            let rates = |(name, counts): (&String, &NamespaceCounts)| {
                let former = before.namespaces.get(name).copied().unwrap_or_default();
                let rate = |now, before| rounded(rise(now, before) / seconds);
                (name.clone(), [rate(counts.reads, former.reads), rate(counts.writes, former.writes)])
            };
            state.namespaces = namespaces.iter().map(rates).collect();
        }

        state.before = Some(PreviousSample { at: now, readings, namespaces });
    }

    /// Returns the newest sample in the metrics history, for `/v1/status`, and records that it was requested.
    pub(crate) fn latest(&self) -> LatestPoint {
        self.was_requested.store(true, Relaxed);
        let state = self.state.lock();
        LatestPoint { point: state.points.back().copied(), namespaces: state.namespaces.clone() }
    }

    /// Returns whether the newest sample in the metrics history has been requested since the previous call.
    pub(super) fn take_was_requested(&self) -> bool {
        self.was_requested.swap(false, Relaxed)
    }

    /// Returns the last `points` values of the series with these indexes.
    pub(crate) fn track(&self, points: usize, series: &[usize]) -> SeriesValues {
        let state = self.state.lock();
        let skipped = state.points.len().saturating_sub(points);
        let values = |index: &usize| {
            let points = state.points.iter().skip(skipped);
            points.map(|point| point.get(*index).copied().unwrap_or(f64::NAN)).collect()
        };
        SeriesValues { end_ms: state.end_ms, series: series.iter().map(values).collect() }
    }
}

impl State {
    fn push(&mut self, point: Point) {
        if self.points.len() >= POINTS_MAX {
            self.points.pop_front();
        }
        self.points.push_back(point);
    }
}

impl Reading {
    /// Computes the value of a point from this reading and the reading `before`, taken `seconds` earlier.
    /// Returns NaN if there is no value.
    fn since(&self, before: &Reading, seconds: f64) -> f64 {
        match (self, before) {
            (Reading::Now(value), _) => value.unwrap_or(f64::NAN),
            (Reading::Total(now), Reading::Total(before)) => {
                // `CONFIG RESETSTAT` resets counters to zero.
                (if now < before { *now } else { now - before }) / seconds
            }
            (Reading::Times(now, permille), Reading::Times(before, _)) => {
                // The histograms are cumulative, so their difference holds the durations of this interval.
                let mut since: Durations = **now;
                for (count, before) in since.counts.iter_mut().zip(before.counts) {
                    *count = if *count < before { *count } else { *count - before };
                }
                if since.count() == 0 { f64::NAN } else { percentile(&since, *permille) as f64 }
            }
            _ => f64::NAN,
        }
    }
}

/// Returns the increase of a counter, which may have been reset to zero in between.
fn rise(now: u64, before: u64) -> f64 {
    (if now < before { now } else { now - before }) as f64
}

/// Rounds to three decimal places, which is precise enough and shortens the JSON.
fn rounded(value: f64) -> f64 {
    (value * 1000.0).round() / 1000.0
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvorum_node::DurationCounter;

    const STEP: Duration = Duration::from_secs(5);

    /// Builds one raw sample of all metrics, in which the first is a cumulative counter, the second a gauge,
    /// and all others are missing.
    fn readings(total: f64, now: f64) -> Vec<Reading> {
        let mut all: Vec<Reading> = (0..SERIES_COUNT).map(|_| Reading::Now(None)).collect();
        (all[0], all[1]) = (Reading::Total(total), Reading::Now(Some(now)));
        all
    }

    #[test]
    fn points_are_rates_and_missed_steps_are_gaps() {
        let (history, begun) = (History::default(), crate::base::time::now());
        let add = |at: u64, total, now| {
            let counts = NamespaceCounts { reads: at * 2, ..NamespaceCounts::default() };
            let namespaces = BTreeMap::from([("0".to_owned(), counts)]);
            history.add(readings(total, now), namespaces, STEP, begun + Duration::from_secs(at), at);
        };
        let seen = || {
            let all = history.track(POINTS_MAX, &[0]).series.remove(0);
            all.into_iter().map(|value| value.is_finite().then_some(value)).collect::<Vec<_>>()
        };
        add(0, 100.0, 1.0);
        assert_eq!(seen(), []);
        assert_eq!(history.latest().get(1), None);
        add(5, 110.0, 7.5);
        add(20, 140.0, 1.0);
        assert_eq!(seen(), [Some(2.0), None, None, Some(2.0)]);
        add(25, 5.0, 8.25);
        assert_eq!(seen().last(), Some(&Some(1.0)), "the counters were reset");
        let latest = history.latest();
        assert_eq!((latest.get(1), latest.get(2)), (Some(8.25), None));
        assert_eq!(latest.namespaces["0"], [2.0, 0.0]);
        let track = history.track(2, &[1, 0]);
        assert_eq!((track.end_ms, &track.series[0][1], track.series[1].len()), (25, &8.25, 2));
        add(1_000_000, 5.0, 1.0);
        assert_eq!(seen().len(), POINTS_MAX, "it is bounded");
        assert_eq!(HISTORY_BYTES_MAX, 230_400);
    }

    #[test]
    fn percentiles_cover_only_the_last_step() {
        let (history, begun, counter) =
            (History::default(), crate::base::time::now(), DurationCounter::default());
        let add = |at: u64| {
            let mut all = readings(0.0, 0.0);
            all[0] = Reading::Times(Box::new(counter.read()), 990);
            history.add(all, BTreeMap::new(), STEP, begun + Duration::from_secs(at), at);
            history.latest().get(0)
        };
        counter.note(Duration::from_secs(1), 1000);
        assert_eq!(add(0), None);
        counter.note(Duration::from_micros(100), 10);
        assert_eq!((add(5), add(10)), (Some(128.0), None));
    }
}
