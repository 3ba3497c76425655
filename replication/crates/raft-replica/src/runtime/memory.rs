//! Keeps snapshot validation from exhausting the memory. A new snapshot is checked by decoding it,
//! which builds a second copy of the state.
//!
//! The memory limits are read from `/proc` and `/sys`. A limit that cannot be read is ignored.

use std::fs;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

/// The assumed maximum ratio between the size of a decoded value in memory and the size of its
/// encoding. A tree of small `BTreeMap`s comes close to this ratio.
const MAX_EXPANSION: u64 = 100;

/// How much memory is kept free for the commands that arrive while a snapshot is being checked.
const MARGIN_BYTES: u64 = 32 << 20;

/// How much larger the next allocation of a growing collection can be than the loss of free memory
/// that its last one caused. A `HashMap` that replaces a table of size 1 by one of size 2 costs 1
/// more, and will next allocate 4.
const MAX_GROWTH: u64 = 4;

/// The maximum number of bytes that are read from a snapshot between two measurements of the free
/// memory. A measurement gets out of date, because other threads and processes allocate memory too.
const MAX_STEP_BYTES: u64 = 1 << 20;

/// The resource limits on memory. Each pair holds the name of a limit in `/proc/self/limits`, and
/// the key in `/proc/self/status` that shows how much of that limit is used.
const RESOURCE_LIMITS: [(&str, &str); 2] =
    [("Max data size", "VmData:"), ("Max address space", "VmSize:")];

/// Describes where one version of cgroups (v1 or v2) publishes the memory limit and the memory
/// usage.
struct Cgroups {
    /// The controller name that marks this version's line in `/proc/self/cgroup`. It is empty for
    /// v2.
    controller: &'static str,
    mount: &'static str,
    limit: &'static str,
    usage: &'static str,
    /// The keys in `memory.stat` that give the size of the page cache. The reported usage includes
    /// this cache, but the kernel frees the cache on demand, so we treat it as free memory.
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

/// A measurement of the memory. A size that is unknown is `u64::MAX`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Memory {
    /// How much memory this process uses, including swap.
    pub used_bytes: u64,
    /// How much more memory this process may allocate.
    pub free_bytes: u64,
}

impl Memory {
    pub(crate) fn measure() -> Self {
        let root = Path::new("/");
        let status = root.join("proc/self/status");
        let resident = kibibytes(&status, "VmRSS:").unwrap_or(u64::MAX);
        let swapped = kibibytes(&status, "VmSwap:").unwrap_or(0);
        Self {
            used_bytes: resident.saturating_add(swapped),
            free_bytes: free_bytes(root).unwrap_or(u64::MAX),
        }
    }
}

/// A reader that passes a snapshot to a decoder, and returns an error before the decoder can
/// exhaust the memory.
///
/// The size of the decoded state cannot be predicted from the memory that the process uses now. For
/// example, a thousand clones of one `Arc` take almost no memory, but decode as a thousand separate
/// values. This reader therefore measures the free memory repeatedly, and hands out only as many
/// bytes as are sure to fit once they are decoded.
///
/// It also keeps *headroom* for one large allocation, because decoding a single byte can trigger
/// one, for example when a `HashMap` doubles its table. A large table has doubled before, so the
/// headroom follows the largest drop in free memory between two measurements. The size of the
/// process would be a poor estimate, because it includes the earlier copies of the state, which the
/// allocator keeps after they were freed.
pub(super) struct MeteredReader<R> {
    file: R,
    measure: fn() -> Memory,
    /// The free memory at the last measurement.
    free_bytes: u64,
    largest_drop_bytes: u64,
    max_headroom_bytes: u64,
    /// How much of the file may be read before the next measurement.
    allowance_bytes: u64,
    has_run_out: bool,
}

impl<R> MeteredReader<R> {
    pub(super) fn new(file: R, file_bytes: u64, measure: fn() -> Memory) -> Self {
        let Memory { used_bytes, free_bytes } = measure();
        // The process already holds the original of each decoded collection, so no allocation can
        // be much larger than the process.
        let process_bytes = used_bytes.saturating_add(MARGIN_BYTES);
        Self {
            file,
            measure,
            free_bytes,
            largest_drop_bytes: 0,
            max_headroom_bytes: file_bytes.saturating_mul(MAX_EXPANSION).min(process_bytes),
            allowance_bytes: 0,
            has_run_out: false,
        }
    }

    /// Measures the free memory, and returns how much of the file may be read next.
    fn next_allowance(&mut self) -> u64 {
        let free_bytes = (self.measure)().free_bytes;
        let drop_bytes = self.free_bytes.saturating_sub(free_bytes);
        self.free_bytes = free_bytes;
        self.largest_drop_bytes = self.largest_drop_bytes.max(drop_bytes);

        let allocation_bytes = self.largest_drop_bytes.saturating_mul(MAX_GROWTH);
        let headroom_bytes =
            allocation_bytes.saturating_add(MARGIN_BYTES).min(self.max_headroom_bytes);
        let spare_bytes = free_bytes.saturating_sub(headroom_bytes);
        (spare_bytes / MAX_EXPANSION).min(MAX_STEP_BYTES)
    }

    /// Returns whether a read failed for lack of memory.
    pub(super) fn has_run_out(&self) -> bool {
        self.has_run_out
    }
}

impl<R: Read> Read for MeteredReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.allowance_bytes == 0 {
            self.allowance_bytes = self.next_allowance();
        }
        if self.allowance_bytes == 0 {
            self.has_run_out = true;
            return Err(ErrorKind::OutOfMemory.into());
        }
        let length = self.file.by_ref().take(self.allowance_bytes).read(buffer)?;
        self.allowance_bytes -= length as u64;
        Ok(length)
    }
}

/// Returns the lower of this process's limits on data size and on address space, in bytes, or
/// `None` if neither is set. Thread stacks count towards both limits.
pub(super) fn address_limit() -> Option<u64> {
    let limits = Path::new("/proc/self/limits");
    RESOURCE_LIMITS.iter().filter_map(|(limit, _)| number(limits, limit)).min()
}

/// Returns how many more bytes this process can allocate. This is the minimum of what is left on
/// the machine, in the process's cgroups, and under its resource limits.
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
    /// Returns the smallest amount of free memory among the cgroup of this process and that
    /// cgroup's ancestors. Groups whose files cannot be read are skipped, because a container may
    /// see only a part of the hierarchy.
    fn free_bytes(&self, root: &Path) -> Option<u64> {
        let memberships = fs::read_to_string(root.join("proc/self/cgroup")).ok()?;
        let own = memberships.lines().find_map(|line| self.path_in(line))?;
        let mount = root.join(self.mount);
        own.ancestors().filter_map(|group| self.free_bytes_in(&mount.join(group))).min()
    }

    /// Returns the cgroup's path from a line of `/proc/self/cgroup`, such as
    /// `4:memory:/system.slice`. Returns `None` if the line belongs to another controller or to the
    /// other version of cgroups.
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

/// Reads a size in KiB from a file, and returns it in bytes.
fn kibibytes(file: &Path, key: &str) -> Option<u64> {
    number(file, key).map(|size| size.saturating_mul(1_024))
}

/// Finds the first line of `file` that starts with `key`, and returns the number after the key.
/// Returns `None` if there is no such number, for example because the value is `max` or
/// `unlimited`.
fn number(file: &Path, key: &str) -> Option<u64> {
    let text = fs::read_to_string(file).ok()?;
    let rest = text.lines().find_map(|line| line.strip_prefix(key))?;
    rest.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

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

    const MIB: u64 = 1 << 20;
    const LIMIT_BYTES: u64 = 4_000 * MIB;

    thread_local! {
        /// The memory that the imaginary process of this thread uses.
        static USED_BYTES: Cell<u64> = const { Cell::new(0) };
    }

    fn measure() -> Memory {
        let used_bytes = USED_BYTES.get();
        Memory { used_bytes, free_bytes: LIMIT_BYTES - used_bytes }
    }

    fn allocate(bytes: u64) {
        assert!(bytes <= measure().free_bytes, "the memory is exhausted");
        USED_BYTES.set(USED_BYTES.get() + bytes);
    }

    /// Reads a file in a process of a given size, and passes the length of each piece to `decode`.
    /// Returns whether the whole file was read.
    fn check(process_bytes: u64, file_bytes: u64, mut decode: impl FnMut(u64)) -> bool {
        USED_BYTES.set(process_bytes);
        let mut reader = MeteredReader::new(Unfilled(file_bytes), file_bytes, measure);
        let mut buffer = vec![0; 8 << 20];
        while let Ok(length @ 1..) = reader.read(&mut buffer) {
            decode(length as u64);
        }
        !reader.has_run_out()
    }

    /// A file of this length that leaves the buffer as it is, which keeps the tests quick.
    struct Unfilled(u64);

    impl Read for Unfilled {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            let length = self.0.min(buffer.len() as u64);
            self.0 -= length;
            Ok(length as usize)
        }
    }

    /// Returns a decoder for small values, which take `expansion` times their encoded size.
    fn tree(expansion: u64) -> impl FnMut(u64) {
        move |length| allocate(length * expansion)
    }

    /// Returns a decoder for one table, which moves into one of twice the size when it is full.
    fn table() -> impl FnMut(u64) {
        let mut capacity = 0;
        let mut content = 0;
        move |length| {
            content += length;
            while content > capacity {
                let larger = MIB.max(2 * capacity);
                allocate(larger);
                USED_BYTES.set(USED_BYTES.get() - capacity);
                capacity = larger;
            }
        }
    }

    #[test]
    fn decoding_stops_before_shared_values_exhaust_the_memory() {
        assert!(!check(10 * MIB, 4_800 * MIB, tree(1)));
        assert!(!check(10 * MIB, 50 * MIB, tree(MAX_EXPANSION)));
    }

    #[test]
    fn a_state_that_fits_is_decoded_even_if_it_is_larger_than_the_process() {
        assert!(check(10 * MIB, 3_000 * MIB, tree(1)));
        assert!(check(10 * MIB, 30 * MIB, tree(MAX_EXPANSION)));
    }

    /// The allocator keeps the memory of the clone, so the process has twice the size of its state.
    #[test]
    fn a_state_that_takes_a_quarter_of_the_memory_is_decoded_by_an_inflated_process() {
        let state_bytes = LIMIT_BYTES / 4;
        for expansion in [1, 10, MAX_EXPANSION] {
            assert!(check(2 * state_bytes, state_bytes / expansion, tree(expansion)));
        }
        assert!(check(2 * state_bytes, 512 * MIB, table()));
    }

    #[test]
    fn decoding_stops_before_a_table_doubles_beyond_the_memory() {
        // The last doubling needs tables of 512 and 1,024 MiB at once.
        for free in (0..1_536).step_by(64) {
            assert!(!check(LIMIT_BYTES - free * MIB, 600 * MIB, table()));
        }
    }

    #[test]
    fn a_small_file_needs_less_than_the_usual_margin() {
        assert!(check(LIMIT_BYTES - MIB, 1_000, tree(1)));
        assert!(!check(LIMIT_BYTES - MIB, MIB, tree(1)));
    }
}
