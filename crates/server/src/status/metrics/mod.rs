//! `/metrics`: metrics for Prometheus and compatible scrapers. They are defined in one table, from which
//! `docs/reference/metrics.md` is generated.

#[cfg(test)]
mod alert_tests;
#[cfg(test)]
mod alerts;
mod clients;
mod cluster;
#[cfg(test)]
mod dashboard;
#[cfg(test)]
mod docs;
mod engine;
mod groups;
mod process;
mod storage;
mod table;
mod text;

pub(crate) use text::Format;

use crate::shared::Shared;
use table::{Metric, Samples, Sources};
use text::Text;

/// The groups of metrics, each with its heading in `docs/reference/metrics.md`.
const GROUPS: &[(&str, &[Metric])] = &[
    ("Clients and commands", clients::METRICS),
    ("Namespaces", clients::OF_NAMESPACES),
    ("Storage", storage::METRICS),
    ("Internals of the storage engine", engine::METRICS),
    ("Node and cluster", cluster::METRICS),
    ("Planner and transactions across groups", groups::METRICS),
    ("Available namespaces", cluster::OF_AVAILABLE),
    ("Process", process::METRICS),
];

fn all() -> impl Iterator<Item = &'static Metric> {
    GROUPS.iter().flat_map(|(_, metrics)| *metrics)
}

/// Renders all metrics.
pub(crate) fn text(shared: &Shared, format: Format) -> String {
    let sources = Sources::of(shared);
    let mut text = Text::new(format);
    for metric in all() {
        let mut samples = Samples::default();
        (metric.read)(&sources, &mut samples);
        text.family(metric, &samples);
    }
    text.finish()
}
