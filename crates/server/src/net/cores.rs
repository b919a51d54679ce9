//! CPU usage as reported by Linux. It is not available on other systems.

use crate::base::process::{TICKS_PER_SECOND, cpu_seconds};

/// Cumulative CPU time on the cores that this process may run on.
#[derive(Clone, Copy)]
pub(crate) struct CpuTimes {
    pub(crate) cores: usize,
    pub(crate) own_seconds: f64,
    pub(crate) idle_seconds: f64,
}

pub(crate) fn used() -> Option<CpuTimes> {
    let read = |path| std::fs::read_to_string(path).ok();
    let (user, system) = cpu_seconds()?;
    let (cores, idle_seconds) = idle_seconds(&read("/proc/stat")?, &read("/proc/self/status")?)?;
    Some(CpuTimes { cores, own_seconds: user + system, idle_seconds })
}

/// Returns the number of cores that this process may run on and their total idle time in seconds. `stat` and `status`
/// are the contents of `/proc/stat` and `/proc/self/status`. The latter lists the allowed cores in the form `0-3,8`.
fn idle_seconds(stat: &str, status: &str) -> Option<(usize, f64)> {
    let allowed = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:"))?;
    let range = |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        Some(first.parse::<u32>().ok()?..=last.parse().ok()?)
    };
    let allowed: Vec<_> = allowed.trim().split(',').map(range).collect::<Option<_>>()?;

    let idle = stat.lines().filter_map(|line| {
        let (core, times) = line.strip_prefix("cpu")?.split_once(' ')?;
        let core = core.parse().ok()?;
        // The `idle` and `iowait` fields follow `user`, `nice` and `system`.
        let idle = times.split_whitespace().skip(3).take(2).filter_map(|ticks| ticks.parse::<f64>().ok());
        allowed.iter().any(|range| range.contains(&core)).then(|| idle.sum::<f64>())
    });

    let (cores, ticks) = idle.fold((0, 0.0), |(cores, sum), ticks| (cores + 1, sum + ticks));
    // Some sandboxes show nothing but zeros.
    (ticks > 0.0).then_some((cores, ticks / TICKS_PER_SECOND))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_cores_that_this_process_may_use_are_counted() {
        let stat = "cpu  9 9 9 9999 9 0\ncpu0 1 2 3 100 50 7\ncpu1 1 2 3 1000 0 7\ncpu2 1 2 3 200 0 7\ncpu3 1 2 3 400 0 7\nintr 5 5 5 5 5\n";
        let idle = |list: &str| idle_seconds(stat, &format!("Name:\tkvorum\nCpus_allowed_list:\t{list}\n"));
        assert_eq!(
            [idle("0-3"), idle("0,2-3"), idle("1")],
            [Some((4, 17.5)), Some((3, 7.5)), Some((1, 10.0))]
        );
        assert_eq!([idle("7"), idle("x"), idle_seconds(stat, "")], [None; 3]);
    }
}
