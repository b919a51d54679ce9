//! Determines the memory limit of this process from the machine's memory and its control groups.

use std::fs;
use std::path::{Path, PathBuf};

/// By default a node uses the memory limit divided by this.
const SHARE: u64 = 4;

/// The smallest memory budget. Less leaves no room for write buffers beside the caches.
pub(super) const MEMORY_BYTES_MIN: u64 = 16 << 20;

/// The default memory budget is raised to this if the limit allows. It is also the default if the limit is
/// unknown.
const LEAST_BYTES: u64 = 256 << 20;

/// Returns the default memory budget of a node, rounded down to whole MiB.
pub(super) fn share_bytes() -> u64 {
    let without_proc = || Some(kvorum_server::machine_bytes()).filter(|bytes| *bytes > 0);
    share_of(allowed_bytes(Path::new("/")).or_else(without_proc))
}

/// Returns the default memory budget under a memory limit, which is `None` if it is unknown.
fn share_of(allowed_bytes: Option<u64>) -> u64 {
    let Some(allowed) = allowed_bytes else { return LEAST_BYTES };
    // The limit also covers socket buffers and the page cache, and the process can exceed its budget
    // slightly.
    let share = (allowed / SHARE).max(LEAST_BYTES).min(allowed / 3 * 2);
    (share >> 20 << 20).max(MEMORY_BYTES_MIN)
}

/// Returns the lowest limit that applies to this process; `None` if the system reports none. `root` is the
/// directory that contains `proc`.
fn allowed_bytes(root: &Path) -> Option<u64> {
    let groups = fs::read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    let mounts = fs::read_to_string(root.join("proc/self/mountinfo")).unwrap_or_default();
    let limits = mounts.lines().filter_map(Mount::of).filter_map(|mount| mount.limit_bytes(root, &groups));
    limits.chain(machine_bytes(root)).min()
}

fn machine_bytes(root: &Path) -> Option<u64> {
    let text = fs::read_to_string(root.join("proc/meminfo")).ok()?;
    let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    total.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()?.checked_mul(1 << 10)
}

/// A mounted hierarchy of control groups that limits memory.
struct Mount<'m> {
    /// The path of the control group at the root of this cgroup mount.
    top: &'m str,
    point: &'m str,
    is_unified: bool,
}

impl<'m> Mount<'m> {
    /// Parses a line of `mountinfo`: id, parent, device, root, mount point, options, `-`, type, source, super
    /// options. Returns `None` unless it is a cgroup v2 (unified) mount, or a cgroup v1 mount with the memory controller.
    fn of(line: &'m str) -> Option<Mount<'m>> {
        let (place, kind) = line.split_once(" - ")?;
        let mut place = place.split(' ').skip(3);
        let top = place.next()?;
        let point = place.next()?;

        let mut kind = kind.split(' ');
        let is_unified = match kind.next()? {
            "cgroup2" => true,
            "cgroup" if kind.nth(1)?.split(',').any(|option| option == "memory") => false,
            _ => return None,
        };
        Some(Mount { top, point, is_unified })
    }

    /// The lowest limit of the process' own group and those above it.
    ///
    /// `groups` is the text of `/proc/self/cgroup`, with lines of the form `ID:CONTROLLERS:PATH`.
    fn limit_bytes(&self, root: &Path, groups: &str) -> Option<u64> {
        let own_group = groups.lines().find_map(|line| {
            let (_hierarchy_id, rest) = line.split_once(':')?;
            let (controllers, group) = rest.split_once(':')?;
            let is_own = if self.is_unified {
                controllers.is_empty()
            } else {
                controllers.split(',').any(|controller| controller == "memory")
            };
            is_own.then_some(group)
        })?;

        let point = root.join(self.point.trim_start_matches('/'));
        // In a container, the root of the mount may be the container's own control group, while the group's
        // path is still the one on the host.
        let below = own_group.strip_prefix(self.top).unwrap_or_default().trim_start_matches('/');

        // Above `memory.high`, the kernel throttles the process.
        let names: &[&str] =
            if self.is_unified { &["memory.max", "memory.high"] } else { &["memory.limit_in_bytes"] };
        let group: PathBuf = point.join(below);
        let nested = group.ancestors().take_while(|group| group.starts_with(&point));
        let limits = nested.flat_map(|group| names.iter().map(|name| group.join(name))).filter_map(|file| {
            // A control group without a limit has `max` in this file, which fails to parse and is skipped.
            fs::read_to_string(file).ok()?.trim().parse().ok()
        });
        limits.min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const V1: &str = "33 32 0:30 / /sys/fs/cgroup/cpu rw shared:9 - cgroup cgroup rw,cpu\n\
                      36 32 0:33 / /sys/fs/cgroup/memory rw,relatime - cgroup cgroup rw,memory\n";
    const V2: &str = "30 23 0:26 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate\n";

    fn allowed(files: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        allowed_bytes(root.path())
    }

    #[test]
    fn the_default_is_a_quarter_of_the_limit_and_at_least_256_mib() {
        assert_eq!(share_of(Some((16 << 30) + 4321)), 4 << 30);
        assert_eq!(share_of(Some(512 << 20)), 256 << 20);
        assert_eq!(share_of(None), 256 << 20);
    }

    /// Regression test: the default was never below 256 MiB, and `memory.high` was ignored.
    #[test]
    fn the_default_stays_below_a_small_or_soft_limit() {
        let files = [
            ("proc/self/mountinfo", V2),
            ("proc/self/cgroup", "0::/\n"),
            ("sys/fs/cgroup/memory.max", "max\n"),
            ("sys/fs/cgroup/memory.high", "201326592\n"),
        ];
        assert_eq!(share_of(allowed(&files)), 128 << 20);
        assert_eq!(share_of(Some(1 << 20)), MEMORY_BYTES_MIN);
    }

    #[test]
    fn without_control_groups_the_limit_is_the_machines_memory() {
        let machine = ("proc/meminfo", "MemTotal:       24683716 kB\nMemFree:  1 kB\n");
        assert_eq!(allowed(&[machine]), Some(24_683_716 << 10));
        assert_eq!(allowed(&[]), None);
    }

    #[test]
    fn the_lowest_limit_of_nested_groups_counts() {
        let machine = ("proc/meminfo", "MemTotal: 8388608 kB\n");
        let unified = [
            machine,
            ("proc/self/mountinfo", V2),
            ("proc/self/cgroup", "0::/app.slice/kvorum.service\n"),
            ("sys/fs/cgroup/app.slice/memory.max", "2147483648\n"),
            ("sys/fs/cgroup/app.slice/kvorum.service/memory.max", "max\n"),
        ];
        assert_eq!(allowed(&unified), Some(2 << 30));
        let separate = [
            machine,
            ("proc/self/mountinfo", V1),
            ("proc/self/cgroup", "9:name=systemd:/\n4:cpu,memory:/a/b\n3:cpu:/other\n"),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n"),
            ("sys/fs/cgroup/memory/a/memory.limit_in_bytes", "4294967296\n"),
            ("sys/fs/cgroup/memory/a/b/memory.limit_in_bytes", "1073741824\n"),
            ("sys/fs/cgroup/memory/other/memory.limit_in_bytes", "1\n"),
        ];
        assert_eq!(allowed(&separate), Some(1 << 30));
        let no_limit =
            [machine, ("proc/self/mountinfo", V1), ("proc/self/cgroup", "4:memory:/\n"), separate[3]];
        assert_eq!(allowed(&no_limit), Some(8 << 30));
    }

    /// Docker shows a container its own group at the mount point, and names it as the host does.
    #[test]
    fn a_container_has_the_limit_at_its_mount_point() {
        let mounts = "36 32 0:33 /docker/1a2b /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory\n";
        let own = [
            ("proc/self/mountinfo", mounts),
            ("proc/self/cgroup", "4:memory:/docker/1a2b\n"),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "536870912\n"),
        ];
        assert_eq!(allowed(&own), Some(512 << 20));
        let unified = [
            ("proc/self/mountinfo", V2),
            ("proc/self/cgroup", "0::/\n"),
            ("sys/fs/cgroup/memory.max", "536870912"),
        ];
        assert_eq!(allowed(&unified), Some(512 << 20));
    }
}
