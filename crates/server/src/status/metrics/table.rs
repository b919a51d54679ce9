//! A row of the table of metrics: name, type, labels, meaning, and where the value comes from.

use crate::shared::Shared;
use kvorum_node::{ClusterStatus, Durations, NodeMetrics, NodeStats, Problem, PubSubStats};

/// A metric.
pub(super) struct Metric {
    /// The name without the `kvorum_` prefix and without a counter's `_total` suffix. `process_…` names get
    /// no prefix.
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    pub(super) labels: &'static [&'static str],
    /// The help text, without a full stop.
    pub(super) help: &'static str,
    /// Adds the samples: one, or one for each combination of labels.
    pub(super) read: fn(&Sources<'_>, &mut Samples),
}

/// The type of a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// Only increases, except across restarts.
    Counter,
    Gauge,
    Histogram,
}

pub(super) const fn counter(
    name: &'static str,
    labels: &'static [&'static str],
    help: &'static str,
    read: fn(&Sources<'_>, &mut Samples),
) -> Metric {
    Metric { name, kind: Kind::Counter, labels, help, read }
}

pub(super) const fn gauge(
    name: &'static str,
    labels: &'static [&'static str],
    help: &'static str,
    read: fn(&Sources<'_>, &mut Samples),
) -> Metric {
    Metric { name, kind: Kind::Gauge, labels, help, read }
}

pub(super) const fn histogram(
    name: &'static str,
    labels: &'static [&'static str],
    help: &'static str,
    read: fn(&Sources<'_>, &mut Samples),
) -> Metric {
    Metric { name, kind: Kind::Histogram, labels, help, read }
}

impl Metric {
    /// Returns the name of the metric family, as it appears after `# TYPE` in OpenMetrics.
    pub(super) fn family(&self) -> String {
        if self.name.starts_with("process_") { self.name.to_owned() } else { format!("kvorum_{}", self.name) }
    }
}

/// A snapshot from which all metrics are read.
pub(super) struct Sources<'a> {
    pub(super) shared: &'a Shared,
    pub(super) node: NodeStats,
    pub(super) measures: NodeMetrics,
    pub(super) cluster: Option<ClusterStatus>,
    pub(super) problems: Vec<Problem>,
    pub(super) pubsub: PubSubStats,
}

impl Sources<'_> {
    pub(super) fn of(shared: &Shared) -> Sources<'_> {
        let node = &shared.node;
        Sources {
            shared,
            node: node.stats(),
            measures: node.measures(),
            cluster: node.cluster_summary(),
            problems: node.problems(),
            pubsub: node.pubsub().stats(),
        }
    }

    /// Returns the named statistic of leaderless replication, or 0 on a standalone node.
    pub(super) fn available(&self, name: &str) -> u64 {
        self.node.available.iter().find(|(known, _)| *known == name).map_or(0, |(_, value)| *value)
    }
}

/// The value of a metric sample: an integer, a floating-point number or a histogram.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Value {
    Whole(u64),
    Number(f64),
    Times(Box<Durations>),
}

impl From<u64> for Value {
    fn from(number: u64) -> Value {
        Value::Whole(number)
    }
}

impl From<usize> for Value {
    fn from(number: usize) -> Value {
        Value::Whole(number as u64)
    }
}

impl From<bool> for Value {
    fn from(flag: bool) -> Value {
        Value::Whole(flag.into())
    }
}

impl From<f64> for Value {
    fn from(number: f64) -> Value {
        Value::Number(number)
    }
}

impl From<Durations> for Value {
    fn from(times: Durations) -> Value {
        Value::Times(Box::new(times))
    }
}

/// The samples of a metric, each with the values of its labels.
#[derive(Default)]
pub(super) struct Samples(Vec<(Vec<String>, Value)>);

impl Samples {
    /// Adds the only sample of a metric that has no labels.
    pub(super) fn one(&mut self, value: impl Into<Value>) {
        self.with([], value);
    }

    pub(super) fn with<const N: usize>(&mut self, labels: [&str; N], value: impl Into<Value>) {
        self.0.push((labels.map(str::to_owned).to_vec(), value.into()));
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &(Vec<String>, Value)> {
        self.0.iter()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
