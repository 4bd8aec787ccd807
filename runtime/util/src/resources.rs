//! The CPUs and the memory that this process may use. All defaults that depend on the size of the host derive from
//! these two values.

use std::fs;
use std::path::Path;
use std::sync::OnceLock;

/// The memory that is assumed if the operating system does not report any.
const MEMORY_FALLBACK_BYTES: u64 = 2 << 30;
/// The memory from which queues and buffers have their full size. A host with 4 GiB reports less than 4 GiB, because
/// the kernel reserves a part.
const FULL_BUFFERS_MEMORY_BYTES: u64 = 3_584 << 20;

/// The capacity of the host, reduced to the limits of the process's control groups (cgroup v1 or v2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Resources {
    /// The number of CPUs, within the affinity mask and the CPU quota. At least 1.
    pub cpus: usize,
    /// The memory in bytes, without swap.
    pub memory_bytes: u64,
}

impl Resources {
    /// Returns the resources of this process. They are determined at the first call, so a later change of a limit takes
    /// effect only after a restart.
    #[must_use]
    pub fn available() -> Self {
        static AVAILABLE: OnceLock<Resources> = OnceLock::new();
        *AVAILABLE.get_or_init(|| Self {
            // The standard library applies the affinity mask and the quotas of both cgroup versions.
            cpus: std::thread::available_parallelism().map_or(1, usize::from),
            memory_bytes: memory_limit(|path| fs::read_to_string(path).ok()).unwrap_or(MEMORY_FALLBACK_BYTES),
        })
    }

    /// Returns the number by which the byte limits of queues and buffers are divided on a small host: 1 with 4 GiB, 2
    /// with 2 GiB, and at most 8, so that each of them still holds many messages of the maximum size.
    #[must_use]
    pub fn buffer_divisor(self) -> usize {
        FULL_BUFFERS_MEMORY_BYTES.div_ceil(self.memory_bytes.max(1)).min(8).next_power_of_two() as usize
    }
}

/// Returns the lowest of the host's memory and all cgroup limits. `read` returns the contents of a file.
fn memory_limit(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let host = read(Path::new("/proc/meminfo")).and_then(|text| {
        let kib = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?.trim().strip_suffix("kB")?;
        kib.trim().parse::<u64>().ok()?.checked_mul(1024)
    });
    let groups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    groups.lines().filter_map(|line| cgroup_memory_limit(line, &read)).chain(host).min()
}

/// Returns the memory limit for one `line` of `/proc/self/cgroup`, which has the form `id:controllers:path`.
fn cgroup_memory_limit(line: &str, read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
    let (mount, files): (_, &[&str]) = match controllers {
        "" => ("/sys/fs/cgroup", &["memory.max", "memory.high"]),
        _ if controllers.split(',').any(|name| name == "memory") => {
            ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes", "memory.stat"])
        }
        _ => return None,
    };
    // A container without a cgroup namespace sees the host's path, but has its own group at the mount point.
    let mounts = read(Path::new("/proc/self/mountinfo")).unwrap_or_default();
    let root = mounts.lines().rfind(|line| line.split(' ').nth(4) == Some(mount));
    let group = root.and_then(|line| group.strip_prefix(line.split(' ').nth(3)?)).unwrap_or(group);
    // The limits of all ancestors apply too.
    let dirs = Path::new(group.trim_start_matches('/')).ancestors().map(|dir| Path::new(mount).join(dir));
    let paths = dirs.flat_map(|dir| files.iter().map(move |file| dir.join(file)));
    paths.filter_map(|path| parse_limit(&read(&path)?)).min()
}

/// Parses a file with one limit, or the `memory.stat` of v1, whose limit includes the ancestors above the mount point.
/// A group without a limit has the value `max` in v2, and a number near 2^63 in v1.
fn parse_limit(text: &str) -> Option<u64> {
    let inherited = text.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit "));
    inherited.unwrap_or(text).trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOST: (&str, &str) = ("/proc/meminfo", "MemTotal:        8 kB\nMemFree:         1 kB\n");

    fn limit(files: &[(&str, &str)]) -> Option<u64> {
        memory_limit(|path| files.iter().find(|(name, _)| Path::new(name) == path).map(|(_, text)| (*text).to_owned()))
    }

    #[test]
    fn buffers_shrink_only_on_a_small_host() {
        let divisor = |mib: u64| Resources { cpus: 1, memory_bytes: mib << 20 }.buffer_divisor();
        assert_eq!([0, 512, 1_024, 2_048, 3_800, 65_536].map(divisor), [8, 8, 4, 2, 1, 1]);
    }

    #[test]
    fn host_memory_applies_without_lower_limit() {
        assert_eq!(limit(&[]), None);
        assert_eq!(limit(&[HOST]), Some(8_192));
        assert_eq!(
            limit(&[HOST, ("/proc/self/cgroup", "0::/\n"), ("/sys/fs/cgroup/memory.max", "max\n")]),
            Some(8_192)
        );
        let unlimited = ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n");
        assert_eq!(limit(&[HOST, ("/proc/self/cgroup", "4:memory:/\n"), unlimited]), Some(8_192));
    }

    #[test]
    fn lowest_limit_of_v2_group_and_ancestors_applies() {
        let group = ("/proc/self/cgroup", "0::/pods/one\n");
        let own = ("/sys/fs/cgroup/pods/one/memory.max", "4096\n");
        assert_eq!(limit(&[HOST, group, own]), Some(4_096));
        assert_eq!(limit(&[HOST, group, own, ("/sys/fs/cgroup/pods/memory.max", "2048\n")]), Some(2_048));
        assert_eq!(limit(&[HOST, group, own, ("/sys/fs/cgroup/pods/one/memory.high", "1024\n")]), Some(1_024));
    }

    #[test]
    fn v1_container_finds_limits_above_and_below_mount_point() {
        let group = ("/proc/self/cgroup", "4:memory:/task/a/service\n");
        let mounts = ("/proc/self/mountinfo", "40 36 0:36 /task/a /sys/fs/cgroup/memory rw - cgroup cgroup rw\n");
        let above = ("/sys/fs/cgroup/memory/memory.stat", "cache 1\nhierarchical_memory_limit 4096\n");
        let below = ("/sys/fs/cgroup/memory/service/memory.limit_in_bytes", "2048\n");
        assert_eq!(limit(&[HOST, group, mounts, above]), Some(4_096));
        assert_eq!(limit(&[HOST, group, mounts, above, below]), Some(2_048));
    }

    #[test]
    fn v1_container_finds_limit_at_mount_point() {
        let groups = ("/proc/self/cgroup", "5:cpu,cpuacct:/docker/a\n4:memory:/docker/a\n0::/\n");
        assert_eq!(limit(&[HOST, groups, ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "4096\n")]), Some(4_096));
    }
}
