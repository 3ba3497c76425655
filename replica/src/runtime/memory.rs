//! Reads the limits of the memory from `/proc` and `/sys`. A limit that cannot be read does not count.

use std::fs;
use std::path::Path;

/// How many times larger than its file a decoded state can be. A tree of small `BTreeMap`s comes close to it.
const MAX_EXPANSION: u64 = 100;

/// The limits of a process in `/proc/self/limits`, each with its usage in `/proc/self/status`.
const RESOURCE_LIMITS: [(&str, &str); 2] =
    [("Max data size", "VmData:"), ("Max address space", "VmSize:")];

/// The files of a version of cgroups.
struct Cgroups {
    /// The name in `/proc/self/cgroup`.
    controller: &'static str,
    mount: &'static str,
    limit: &'static str,
    usage: &'static str,
    /// The keys of the page cache in `memory.stat`. It counts as used, but the kernel frees it on demand.
    cache: [&'static str; 2],
}

const CGROUPS: [Cgroups; 2] = [
    Cgroups {
        controller: "memory",
        mount: "sys/fs/cgroup/memory",
        limit: "memory.limit_in_bytes",
        usage: "memory.usage_in_bytes",
        cache: ["total_active_file", "total_inactive_file"],
    },
    Cgroups {
        controller: "",
        mount: "sys/fs/cgroup",
        limit: "memory.max",
        usage: "memory.current",
        cache: ["active_file", "inactive_file"],
    },
];

/// Returns whether the memory has room to decode a snapshot of this size.
pub(crate) fn has_room_to_decode(file_bytes: u64) -> bool {
    has_room(Path::new("/"), file_bytes)
}

/// Returns the lowest limit of this process that counts the stacks of its threads, in bytes.
pub(super) fn address_limit() -> Option<u64> {
    let limits = Path::new("/proc/self/limits");
    RESOURCE_LIMITS.iter().filter_map(|(limit, _)| number(limits, limit)).min()
}

fn has_room(root: &Path, file_bytes: u64) -> bool {
    // The process has the state, so a second one is no larger than the process.
    let status = root.join("proc/self/status");
    let swapped = kibibytes(&status, "VmSwap:").unwrap_or(0);
    let process = kibibytes(&status, "VmRSS:").map_or(u64::MAX, |resident| resident + swapped);
    let state = file_bytes.saturating_mul(MAX_EXPANSION).min(process);
    // Commands keep arriving during the check.
    let needed = state.saturating_add(state / 4);
    free_bytes(root).is_none_or(|free| needed <= free)
}

/// Returns how many more bytes the machine, the cgroups and the limits of the process allow.
fn free_bytes(root: &Path) -> Option<u64> {
    let mut free = vec![kibibytes(&root.join("proc/meminfo"), "MemAvailable:")];
    for (limit, usage) in RESOURCE_LIMITS {
        let limit = number(&root.join("proc/self/limits"), limit);
        let usage = kibibytes(&root.join("proc/self/status"), usage).unwrap_or(0);
        free.push(limit.map(|limit| limit.saturating_sub(usage)));
    }
    for cgroups in &CGROUPS {
        free.push(cgroups.free_bytes(root));
    }
    free.into_iter().flatten().min()
}

impl Cgroups {
    /// Returns the least room in the cgroup of this process and its ancestors. A container may see only the last ones.
    fn free_bytes(&self, root: &Path) -> Option<u64> {
        let memberships = fs::read_to_string(root.join("proc/self/cgroup")).ok()?;
        let own = memberships.lines().find_map(|line| self.path_in(line))?;
        let mount = root.join(self.mount);
        own.ancestors().filter_map(|group| self.free_bytes_in(&mount.join(group))).min()
    }

    /// Parses a line such as `4:memory:/system.slice`, if it belongs to this version.
    fn path_in<'a>(&self, line: &'a str) -> Option<&'a Path> {
        let (_, rest) = line.split_once(':')?;
        let (controllers, path) = rest.split_once(":/")?;
        controllers.split(',').any(|name| name == self.controller).then(|| Path::new(path))
    }

    fn free_bytes_in(&self, group: &Path) -> Option<u64> {
        let limit = number(&group.join(self.limit), "")?;
        let usage = number(&group.join(self.usage), "")?;
        let statistics = group.join("memory.stat");
        let cache: u64 = self.cache.iter().filter_map(|key| number(&statistics, key)).sum();
        Some(limit.saturating_sub(usage.saturating_sub(cache)))
    }
}

/// Returns a size that a file has in KiB, in bytes.
fn kibibytes(file: &Path, key: &str) -> Option<u64> {
    number(file, key).map(|size| size.saturating_mul(1_024))
}

/// Returns the number after a key at the start of a line. A word such as `max` or `unlimited` gives `None`.
fn number(file: &Path, key: &str) -> Option<u64> {
    let text = fs::read_to_string(file).ok()?;
    let rest = text.lines().find_map(|line| line.strip_prefix(key))?;
    rest.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    fn root_with(files: &[(&str, &str)]) -> TempDir {
        let root = tempfile::tempdir().unwrap();
        for (name, content) in files {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
        root
    }

    #[test]
    fn a_parent_cgroup_limits_the_memory_and_the_page_cache_is_free() {
        let root = root_with(&[
            ("proc/meminfo", "MemTotal: 99 kB\nMemAvailable:   50 kB\n"),
            ("proc/self/cgroup", "0::/pod/server\n"),
            ("sys/fs/cgroup/pod/server/memory.max", "max\n"),
            ("sys/fs/cgroup/pod/server/memory.current", "100\n"),
            ("sys/fs/cgroup/pod/memory.max", "1000\n"),
            ("sys/fs/cgroup/pod/memory.current", "900\n"),
            ("sys/fs/cgroup/pod/memory.stat", "anon 870\ninactive_file 20\nactive_file 10\n"),
        ]);
        assert_eq!(free_bytes(root.path()), Some(130));
    }

    #[test]
    fn a_container_finds_its_cgroup_of_version_1_at_the_mount() {
        let root = root_with(&[
            ("proc/self/cgroup", "5:devices:/\n4:memory:/docker/ab\n0::/\n"),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "1000\n"),
            ("sys/fs/cgroup/memory/memory.usage_in_bytes", "900\n"),
            ("sys/fs/cgroup/memory/memory.stat", "inactive_file 1\ntotal_inactive_file 20\n"),
        ]);
        assert_eq!(free_bytes(root.path()), Some(120));
    }

    #[test]
    fn a_resource_limit_counts_with_its_soft_value() {
        let limits = "Max data size  5000  unlimited  bytes\nMax address space  unlimited  unlimited  bytes\n";
        let status = "VmSize:\t 90 kB\nVmData:\t 4 kB\n";
        let root = root_with(&[("proc/self/limits", limits), ("proc/self/status", status)]);
        assert_eq!(free_bytes(root.path()), Some(904));
    }

    #[test]
    fn the_need_is_bounded_by_the_file_and_by_the_process() {
        let machine = ("proc/meminfo", "MemAvailable: 1000 kB\n");
        let large = root_with(&[machine, ("proc/self/status", "VmRSS: 900 kB\n")]);
        assert!(has_room(large.path(), 8_000));
        assert!(!has_room(large.path(), 9_000));
        let small = root_with(&[machine, ("proc/self/status", "VmRSS: 700 kB\n")]);
        assert!(has_room(small.path(), 500_000));
        let unknown = root_with(&[]);
        assert!(has_room(unknown.path(), u64::MAX));
    }
}
