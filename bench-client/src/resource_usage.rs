//! Reads how much CPU time server processes have used, and how many bytes were written to their
//! disks.
//!
//! The number of written bytes is that of the whole disk, so it includes the writes of other
//! programs. The kernel also counts bytes for each process (`/proc/PID/io`), but these can be too
//! high: a write of 4 KiB into a cached file may count as 2 MiB. Direct writes and files that are
//! written once count correctly.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::fs;
use std::os::unix::fs::MetadataExt;

use rustix::fs::{Dev, major, minor};

/// `/proc/diskstats` counts in sectors of this many bytes.
const SECTOR_BYTES: u64 = 512;

/// The resources that a group of processes has used, as a sum.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Usage {
    /// CPU time in user mode and in the kernel.
    pub(crate) cpu_us: u64,
    /// The bytes that were written to the disks on which the processes have open files. Writes of
    /// other programs are included. `None` if the kernel has no count.
    pub(crate) written_bytes: Option<u64>,
}

impl Usage {
    /// Adds up the usage of all `pids`.
    ///
    /// # Errors
    /// When a process does not exist, or the user may not read its CPU time.
    pub(crate) fn of(pids: &[u32]) -> Result<Self, String> {
        let mut cpu = 0;
        for pid in pids {
            cpu += cpu_us(pid)?;
        }
        Ok(Self { cpu_us: cpu, written_bytes: written_bytes(&devices(pids)) })
    }

    /// The usage of one process, with its own count of written bytes instead of that of the disk.
    pub(crate) fn of_process(pid: u32) -> Result<Self, String> {
        let counts = fs::read_to_string(format!("/proc/{pid}/io")).unwrap_or_default();
        let written_bytes = counts.lines().find_map(|line| line.strip_prefix("write_bytes: ")?.parse().ok());
        Ok(Self { cpu_us: cpu_us(&pid)?, written_bytes })
    }

    /// Returns the resources that were used since an earlier call of `of`.
    pub(crate) fn since(self, earlier: Self) -> Self {
        let written = self.written_bytes.zip(earlier.written_bytes);
        Self {
            cpu_us: self.cpu_us.saturating_sub(earlier.cpu_us),
            written_bytes: written.map(|(now, before)| now.saturating_sub(before)),
        }
    }
}

/// CPU time of this process.
pub(crate) fn own_cpu_us() -> u64 {
    cpu_us(&"self").unwrap_or_default()
}

/// CPU time of the programs that this process has started, and that have ended.
pub(crate) fn children_cpu_us() -> u64 {
    stat_us(&"self", 13).unwrap_or_default()
}

fn cpu_us(pid: &dyn Display) -> Result<u64, String> {
    stat_us(pid, 11)
}

/// Adds a time in user mode and the time in the kernel behind it. `skipped` fields precede them.
fn stat_us(pid: &dyn Display, skipped: usize) -> Result<u64, String> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"));
    let stat =
        stat.map_err(|error| format!("cannot read the CPU time of process {pid}: {error}; check --pids"))?;
    // The second field is the name of the program in parentheses, which may contain spaces and
    // further parentheses. So the fields are counted from the last `)`.
    let fields = stat.rsplit_once(')').map_or("", |(_, fields)| fields).split_whitespace();
    let ticks: u64 = fields.skip(skipped).take(2).filter_map(|field| field.parse::<u64>().ok()).sum();
    Ok(ticks * 1_000_000 / rustix::param::clock_ticks_per_second().max(1))
}

/// Returns the device numbers (major, minor) of all disks on which the processes have open files.
fn devices(pids: &[u32]) -> BTreeSet<(u32, u32)> {
    let open = pids.iter().filter_map(|pid| fs::read_dir(format!("/proc/{pid}/fd")).ok()).flatten().flatten();
    let files = open.filter_map(|fd| fs::metadata(fd.path()).ok()).filter(fs::Metadata::is_file);
    let numbers = files.filter_map(|file| Dev::try_from(file.dev()).ok());
    numbers.map(|device| (major(device), minor(device))).collect()
}

/// Returns the number of bytes that were written to these devices, or `None` if the kernel counts
/// the writes of none of them.
fn written_bytes(devices: &BTreeSet<(u32, u32)>) -> Option<u64> {
    let counts = fs::read_to_string("/proc/diskstats").ok()?;
    let sectors = counts.lines().filter_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let device = (fields.first()?.parse().ok()?, fields.get(1)?.parse().ok()?);
        if devices.contains(&device) { fields.get(9)?.parse::<u64>().ok() } else { None }
    });
    sectors.reduce(|sum, sectors| sum + sectors).map(|sectors| sectors * SECTOR_BYTES)
}
