//! Process metrics, under the names that Prometheus' client libraries use.

use super::table::{Metric, counter, gauge};
use crate::net::cores;
use crate::status::info;

pub(super) const METRICS: &[Metric] = &[
    counter("process_cpu_seconds", &[], "CPU time in user and system mode", |_, to| {
        cores::cpu_seconds().into_iter().for_each(|(user, system)| to.one(user + system));
    }),
    gauge("process_resident_memory_bytes", &[], "Resident memory", |_, to| to.one(info::resident_bytes())),
    gauge("process_start_time_seconds", &[], "Start time of the process, in Unix time", |from, to| {
        let uptime = crate::base::time::now().duration_since(from.shared.started);
        to.one(crate::base::time::since_epoch().saturating_sub(uptime).as_secs_f64().round());
    }),
    gauge("process_open_fds", &[], "Open file descriptors", |_, to| {
        let open = std::fs::read_dir("/proc/self/fd").map(|all| all.count());
        open.into_iter().for_each(|open| to.one(open));
    }),
    gauge("process_max_fds", &[], "Maximum number of open file descriptors", |_, to| {
        let limits = std::fs::read_to_string("/proc/self/limits").unwrap_or_default();
        let line = limits.lines().find_map(|line| line.strip_prefix("Max open files")).unwrap_or_default();
        let most = line.split_whitespace().next().and_then(|number| number.parse::<u64>().ok());
        most.into_iter().for_each(|most| to.one(most));
    }),
];
