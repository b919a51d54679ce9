//! Process metrics, under the names that Prometheus' client libraries use.

use super::table::{Metric, counter, gauge};
use crate::base::process;

pub(super) const METRICS: &[Metric] = &[
    counter("process_cpu_seconds", &[], "CPU time in user and system mode", |_, to| {
        if let Some((user, system)) = process::cpu_seconds() {
            to.one(user + system);
        }
    }),
    gauge("process_resident_memory_bytes", &[], "Resident memory", |_, to| to.one(process::resident_bytes())),
    gauge(
        "process_start_time_seconds",
        &[],
        "Unix time at which the server started, after opening its store",
        |from, to| {
            let uptime = crate::base::time::now().duration_since(from.shared.started);
            to.one(crate::base::time::since_epoch().saturating_sub(uptime).as_secs_f64().round());
        },
    ),
    gauge("process_open_fds", &[], "Open file descriptors", |_, to| {
        if let Some(count) = process::open_files() {
            to.one(count);
        }
    }),
    gauge("process_max_fds", &[], "Maximum number of open file descriptors", |_, to| {
        if let Some(limit) = process::open_files_max() {
            to.one(limit);
        }
    }),
];
