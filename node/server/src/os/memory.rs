//! Finds out how much memory this process uses, and can use: that of the machine, or less in a
//! container.
//!
//! Source: the Linux kernel's documentation of control groups (`memory.max` and `memory.high` in
//! version 2, `memory.limit_in_bytes` and `memory.stat` in version 1) and of /proc/meminfo. Units:
//! bytes.

use std::fs;
use std::path::Path;

/// Returns the memory that this process can use; `None` if the system does not tell, as without
/// Linux.
pub(crate) fn available_bytes() -> Option<u64> {
    let root = Path::new("/");
    let limits = [address_space(), machine(root)].into_iter().flatten().chain(groups(root));
    limits.min()
}

/// Returns the resident memory of this process; `None` without Linux.
pub(crate) fn resident_bytes() -> Option<u64> {
    bytes_in(Path::new("/proc/self/status"), "VmRSS:")
}

/// Returns the limit of `ulimit -v`, without the address space that the program, its threads and
/// its allocator reserve without using it. The allocator reserves up to as much again as is used.
#[cfg(unix)]
fn address_space() -> Option<u64> {
    let limit = rustix::process::getrlimit(rustix::process::Resource::As).current;
    limit.map(|bytes| bytes.saturating_sub(UNUSED_BYTES) / 2)
}

#[cfg(not(unix))]
fn address_space() -> Option<u64> {
    None
}

fn machine(root: &Path) -> Option<u64> {
    bytes_in(&root.join("proc/meminfo"), "MemTotal:")
}

/// Reads a line such as `MemTotal: 2048 kB`.
fn bytes_in(file: &Path, label: &str) -> Option<u64> {
    let text = fs::read_to_string(file).ok()?;
    let kib: u64 = text
        .lines()
        .find_map(|line| line.strip_prefix(label))?
        .trim()
        .strip_suffix(" kB")?
        .parse()
        .ok()?;
    Some(kib << 10)
}

/// Returns the limits of the process's control group and of all groups above it. In a container,
/// only the group of the container is visible, but version 1 reports the limit that it inherits.
fn groups(root: &Path) -> Vec<u64> {
    let own = fs::read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    let mut limits = Vec::new();
    for line in own.lines() {
        // A line is `ID:CONTROLLERS:GROUP`. Version 2 names no controllers.
        let Some((_, rest)) = line.split_once(':') else { continue };
        let Some((controllers, group)) = rest.split_once(':') else { continue };
        let (tree, files) = if controllers.is_empty() {
            ("sys/fs/cgroup", ["memory.max", "memory.high"])
        } else if controllers.split(',').any(|name| name == "memory") {
            ("sys/fs/cgroup/memory", ["memory.limit_in_bytes", "memory.stat"])
        } else {
            continue;
        };

        for group in Path::new(group.trim_start_matches('/')).ancestors() {
            for file in files {
                limits.extend(limit_in(&root.join(tree).join(group).join(file)));
            }
        }
    }
    limits
}

/// Reads the limit in a file of a control group; `None` if the file is missing or says `max`.
fn limit_in(file: &Path) -> Option<u64> {
    let text = fs::read_to_string(file).ok()?;
    text.lines().find_map(|line| line.trim_start_matches("hierarchical_memory_limit ").parse().ok())
}

/// Address space that is reserved and not used: stacks, heaps of threads, and the program itself.
/// Guess, from `VmSize` of an idle node. If it is too small, the node can run out of address space
/// under `ulimit -v`; if too large, its default limits are lower than they need be.
const UNUSED_BYTES: u64 = 256 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_least_limit_of_all_groups_counts_in_both_versions() {
        for (own, tree, file) in [
            ("0::/pod/box\n", "sys/fs/cgroup", "memory.max"),
            (
                "9:cpu:/x\n4:hugetlb,memory:/pod/box\n",
                "sys/fs/cgroup/memory",
                "memory.limit_in_bytes",
            ),
        ] {
            let root = tempfile::tempdir().unwrap();
            let write = |path: &str, text: &str| {
                let path = root.path().join(path);
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, text).unwrap();
            };
            write("proc/self/cgroup", own);
            write("proc/meminfo", "MemFree: 1 kB\nMemTotal:       2048 kB\n");
            assert_eq!((machine(root.path()), groups(root.path())), (Some(2 << 20), vec![]));
            write(&format!("{tree}/pod/box/{file}"), "max\n");
            write(&format!("{tree}/pod/{file}"), "4096\n");
            write(&format!("{tree}/{file}"), "8192\n");
            assert_eq!(groups(root.path()), [4_096, 8_192]);
            write("sys/fs/cgroup/memory.high", "1024\n");
            write("sys/fs/cgroup/memory/memory.stat", "cache 1\nhierarchical_memory_limit 1024\n");
            assert_eq!(groups(root.path()), [4_096, 8_192, 1_024]);
        }
        assert_ne!(available_bytes(), Some(0));
    }
}
