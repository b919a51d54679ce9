//! `MEMORY STATS` and `MEMORY DOCTOR`: how this process uses its memory.

use crate::base::process::{peak_bytes, resident_bytes};
use crate::shared::Shared;
use kvorum_model::Reply;

fn integer(number: u64) -> Reply {
    Reply::Integer(i64::try_from(number).unwrap_or(i64::MAX))
}

/// `MEMORY STATS`, with Redis' names where it has the same figure.
pub(crate) fn memory_stats(shared: &Shared) -> Reply {
    let resident = resident_bytes();
    let peak = peak_bytes();
    let figures = shared.node.stats();
    let keys =
        figures.namespaces.iter().filter_map(|namespace| namespace.census).map(|census| census.keys).sum();

    let mut fields = vec![
        (Reply::text("peak.allocated"), integer(peak)),
        (Reply::text("total.allocated"), integer(resident)),
        (Reply::text("clients.normal"), integer(shared.memory.held_bytes())),
        (Reply::text("keys.count"), integer(keys)),
        (Reply::text("peak.percentage"), Reply::Double(resident as f64 * 100.0 / peak.max(1) as f64)),
        (Reply::text("memory.budget"), integer(shared.node.settings().memory_bytes)),
    ];

    let engine_sizes = figures.engine.iter().filter(|(name, _)| name.ends_with("_bytes"));
    fields.extend(engine_sizes.map(|(name, bytes)| (Reply::bulk(format!("engine.{name}")), integer(*bytes))));
    Reply::Map(fields)
}

/// Returns the text of `MEMORY DOCTOR`: a line for each memory limit that is exceeded or reached, or else a summary.
pub(crate) fn memory_doctor(shared: &Shared) -> String {
    let resident = resident_bytes();
    let budget = shared.node.settings().memory_bytes;
    let held = shared.memory.held_bytes();

    let mut text = String::new();
    if resident > budget / 10 * 11 {
        text.push_str(&format!(
            "The process uses {resident} bytes, more than 10% over the `memory` setting of {budget}.\n"
        ));
    }
    if shared.memory.is_full() {
        text.push_str(&format!(
            "Clients use {held} bytes and have reached their limit: see tot-mem in CLIENT LIST.\n"
        ));
    }
    if text.is_empty() {
        text.push_str(&format!(
            "All is well: {resident} bytes of {budget} are used, {held} of them by clients.\n"
        ));
    }
    text
}
