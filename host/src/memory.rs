//! The memory that a process may use: the host's, or less if a control group limits it, as in a container.

use std::path::Path;

/// An amount of memory, and where it was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryLimit {
    /// The amount.
    pub bytes: u64,
    /// `host` or `cgroup`.
    pub origin: &'static str,
}

/// The lowest of the host's memory and the limits of this process's control groups. `None` without `/proc`.
#[must_use]
pub fn memory_limit() -> Option<MemoryLimit> {
    limit_below(Path::new("/"))
}

/// See `proc_meminfo(5)` and `cgroups(7)`. An unlimited group has `max` (version 2) or a huge number (version 1).
fn limit_below(root: &Path) -> Option<MemoryLimit> {
    let read = |path: &Path| std::fs::read_to_string(root.join(path)).ok();
    let meminfo = read(Path::new("proc/meminfo"))?;
    let kibibytes = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:")?.trim().strip_suffix(" kB"))?;
    let host = MemoryLimit { bytes: kibibytes.parse::<u64>().ok()?.saturating_mul(1_024), origin: "host" };
    let groups = read(Path::new("proc/self/cgroup")).unwrap_or_default();
    let hierarchies = groups.lines().filter_map(|line| match line.split_once(':')?.1.split_once(":/")? {
        ("", group) => Some(("sys/fs/cgroup", group, "memory.max")),
        ("memory", group) => Some(("sys/fs/cgroup/memory", group, "memory.limit_in_bytes")),
        _ => None,
    });
    // The limit of a parent group applies too.
    let files = hierarchies.flat_map(|(mount, group, file)| {
        Path::new(group).ancestors().map(move |group| Path::new(mount).join(group).join(file))
    });
    let limits =
        files.filter_map(|file| Some(MemoryLimit { bytes: read(&file)?.trim().parse().ok()?, origin: "cgroup" }));
    std::iter::once(host).chain(limits).min_by_key(|limit| limit.bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_the_host_and_all_enclosing_groups_applies() {
        let root = tempfile::tempdir().expect("a directory");
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().expect("a parent")).expect("creates");
            std::fs::write(path, text).expect("writes");
            limit_below(root.path()).map(|limit| (limit.bytes, limit.origin))
        };
        assert_eq!(write("proc/self/cgroup", "4:memory:/old\n0::/system.slice/quorate.service\n"), None);
        assert_eq!(write("proc/meminfo", "MemTotal:   8 kB\nMemFree:  1 kB\n"), Some((8_192, "host")));
        assert_eq!(write("sys/fs/cgroup/system.slice/quorate.service/memory.max", "max\n"), Some((8_192, "host")));
        assert_eq!(write("sys/fs/cgroup/system.slice/memory.max", "4096\n"), Some((4_096, "cgroup")));
        assert_eq!(write("sys/fs/cgroup/memory/memory.limit_in_bytes", "2048\n"), Some((2_048, "cgroup")));
    }
}
