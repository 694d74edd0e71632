//! Finds the memory limits of the process, and reads how much of each is in use.
//!
//! Sources: proc(5), getrlimit(2), and the kernel's guides to the memory controller of cgroup v1
//! and v2. A file that cannot be read sets no limit.

use std::fs;
use std::path::{Path, PathBuf};

use rustix::process::{Resource, getrlimit};

use crate::os::platform::read_proc;

/// The lines of `memory.stat` with memory that the kernel cannot reclaim, for cgroup v1 and v2.
const UNRECLAIMABLE_V1: [&str; 2] = ["total_rss", "total_shmem"];
const UNRECLAIMABLE_V2: [&str; 6] =
    ["anon", "shmem", "sock", "kernel_stack", "pagetables", "slab_unreclaimable"];

/// What sets a limit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Source {
    /// `--max-memory`.
    Setting,
    /// The memory of the machine.
    Machine,
    /// The cgroup in this directory.
    Cgroup { directory: PathBuf, is_v2: bool },
    /// `RLIMIT_DATA`.
    Data,
    /// `RLIMIT_AS`.
    AddressSpace,
}

/// A limit for the memory of the process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Limit {
    pub(super) source: Source,
    pub(super) bytes: u64,
}

impl Limit {
    pub(super) fn name(&self) -> &'static str {
        match self.source {
            Source::Setting => "--max-memory",
            Source::Machine => "the machine",
            Source::Cgroup { .. } => "its cgroup",
            Source::Data => "RLIMIT_DATA",
            Source::AddressSpace => "RLIMIT_AS",
        }
    }

    /// The memory that all processes under this limit use together. 0 if the limit is not shared.
    pub(super) fn shared_use_bytes(&self) -> u64 {
        match &self.source {
            Source::Machine => {
                let text = read_proc("meminfo");
                let Some(available) = field(&text, "MemAvailable:") else { return 0 };
                self.bytes.saturating_sub((available + field(&text, "SwapFree:").unwrap_or(0)) << 10)
            }
            Source::Cgroup { directory, is_v2 } => {
                let text = read(directory.join("memory.stat"));
                let names: &[&str] = if *is_v2 { &UNRECLAIMABLE_V2 } else { &UNRECLAIMABLE_V1 };
                // In v1, this number includes sockets, but also caches of any size.
                let kernel = read(directory.join("memory.kmem.usage_in_bytes")).trim().parse().unwrap_or(0);
                names.iter().filter_map(|name| field(&text, name)).sum::<u64>() + kernel.min(self.bytes / 8)
            }
            Source::Setting | Source::Data | Source::AddressSpace => 0,
        }
    }
}

/// The memory of this process, as the different limits count it.
#[derive(Debug, Clone, Copy)]
pub(super) struct ProcessMemory {
    /// The resident pages, without those of mapped files.
    pub(super) resident_bytes: u64,
    pub(super) data_bytes: u64,
    pub(super) address_space_bytes: u64,
}

impl ProcessMemory {
    /// `allocated_bytes` replaces the numbers that the system does not report.
    pub(super) fn read(allocated_bytes: u64) -> Self {
        let text = read_proc("self/status");
        let bytes = |name| field(&text, name).map_or(allocated_bytes, |kibibytes| kibibytes << 10);
        Self {
            resident_bytes: bytes("RssAnon:"),
            data_bytes: bytes("VmData:"),
            address_space_bytes: bytes("VmSize:"),
        }
    }
}

fn read(path: impl AsRef<Path>) -> String {
    fs::read(path).map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).unwrap_or_default()
}

/// Returns the number in the line that begins with the word `name`.
fn field(text: &str, name: &str) -> Option<u64> {
    let mut lines = text.lines().map(str::split_whitespace);
    lines.find_map(|mut words| if words.next()? == name { words.next()?.parse().ok() } else { None })
}

pub(super) fn rlimits() -> Vec<Limit> {
    let kinds = [(Resource::Data, Source::Data), (Resource::As, Source::AddressSpace)];
    kinds
        .into_iter()
        .filter_map(|(kind, source)| Some(Limit { source, bytes: getrlimit(kind).current? }))
        .collect()
}

/// The limits for resident memory: `setting`, or else those of the machine and of all cgroups.
pub(super) fn resident_limits(setting: Option<u64>) -> Vec<Limit> {
    if let Some(bytes) = setting {
        return vec![Limit { source: Source::Setting, bytes }];
    }
    let machine = field(&read_proc("meminfo"), "MemTotal:").map(|kibibytes| kibibytes << 10);
    let mut limits = cgroup_limits(&read_proc("self/cgroup"), &read_proc("self/mountinfo"));
    limits.retain(|limit| limit.bytes < machine.unwrap_or(1 << 62));
    limits.extend(machine.map(|bytes| Limit { source: Source::Machine, bytes }));
    limits
}

/// Returns the limits of the cgroup of the process and of its visible ancestors. The arguments are
/// the contents of `/proc/self/cgroup` and `/proc/self/mountinfo`.
fn cgroup_limits(cgroups: &str, mounts: &str) -> Vec<Limit> {
    let has_memory = |list: &str| list.split(',').any(|name| name == "memory");
    let mut limits = Vec::new();
    for line in cgroups.lines() {
        let [_, controllers, path] = line.splitn(3, ':').collect::<Vec<_>>()[..] else { continue };
        let is_v2 = controllers.is_empty();
        let place = mounts.lines().filter(|_| is_v2 || has_memory(controllers)).find_map(|mount| {
            let (place, file_system) = mount.split_once(" - ")?;
            let [kind, _, options] = file_system.split(' ').collect::<Vec<_>>()[..] else { return None };
            let [_, _, _, root, top, ..] = place.split(' ').collect::<Vec<_>>()[..] else { return None };
            let fits = if is_v2 { kind == "cgroup2" } else { kind == "cgroup" && has_memory(options) };
            // A container may see its own cgroup as the root of the mount.
            Some((Path::new(top), Path::new(path).strip_prefix(root).ok().filter(|_| fits)?))
        });
        let Some((top, inner)) = place else { continue };
        for directory in inner.ancestors().map(|inner| top.join(inner)) {
            let number = |name| read(directory.join(name)).trim().parse::<u64>().ok();
            let bytes = if is_v2 {
                // Above `memory.high`, the kernel almost stops a process that it cannot swap.
                [number("memory.max"), number("memory.high")].into_iter().flatten().min()
            } else {
                // This line includes the ancestors that a container cannot see.
                let is_top = directory == top;
                let inherited = || field(&read(directory.join("memory.stat")), "hierarchical_memory_limit");
                is_top.then(inherited).flatten().or_else(|| number("memory.limit_in_bytes"))
            };
            limits.extend(bytes.map(|bytes| Limit { source: Source::Cgroup { directory, is_v2 }, bytes }));
        }
    }
    limits
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates these files, and returns the limits and the use that they show. In `mounts`, `TOP`
    /// stands for their directory.
    fn limits_in(name: &str, files: &[(&str, &str)], cgroups: &str, mounts: &str) -> Vec<(u64, u64)> {
        let top = std::env::temp_dir().join(format!("quorate-{name}-{}", std::process::id()));
        for (path, text) in files {
            fs::create_dir_all(top.join(path).parent().unwrap()).unwrap();
            fs::write(top.join(path), text).unwrap();
        }
        let limits = cgroup_limits(cgroups, &mounts.replace("TOP", top.to_str().unwrap()));
        let found = limits.iter().map(|limit| (limit.bytes, limit.shared_use_bytes())).collect();
        fs::remove_dir_all(top).unwrap();
        found
    }

    #[test]
    fn cgroup_v2_has_the_limits_of_all_ancestors() {
        let files = [
            ("pod/memory.max", "400\n"),
            ("pod/memory.stat", "anon 100\nfile 250\nsock 7\nanon_thp 50\n"),
            ("pod/box/memory.max", "max\n"),
            ("pod/box/node/memory.max", "900\n"),
            ("pod/box/node/memory.high", "800\n"),
        ];
        let mounts =
            "22 1 8:1 / / rw - ext4 /dev/sda rw\n30 22 0:26 / TOP rw shared:4 - cgroup2 cgroup2 rw\n";
        assert_eq!(limits_in("v2", &files, "0::/pod/box/node\n", mounts), [(800, 0), (400, 107)]);
    }

    #[test]
    fn cgroup_v1_in_a_container_has_the_limit_of_hidden_ancestors() {
        let stat = "rss 5\nhierarchical_memory_limit 400\ntotal_cache 200\ntotal_rss 60\ntotal_shmem 3\n";
        let files = [("memory.limit_in_bytes", "9223372036854771712\n"), ("memory.stat", stat)];
        let mounts = "30 22 0:26 /docker/a /none rw - cgroup cgroup rw,cpu\n\
                      31 22 0:27 /docker/a TOP rw - cgroup cgroup rw,memory\n";
        let cgroups = "5:cpu:/docker/a\n4:memory:/docker/a\n0::/\n";
        assert_eq!(limits_in("v1", &files, cgroups, mounts), [(400, 63)]);
    }
}
