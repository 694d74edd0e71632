//! Runs programs in a control group that limits their memory and the speed of their disk. This
//! needs root.
//!
//! Source: Linux, Documentation/admin-guide: cgroup-v1/memory.rst, cgroup-v1/blkio-controller.rst
//! and cgroup-v2.rst.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

const ROOT: &str = "/sys/fs/cgroup";

/// The speed of a disk. Reads and writes each have these limits.
#[derive(Debug, Clone, Copy)]
pub struct DiskSpeed {
    pub bytes_per_second: u64,
    pub operations_per_second: u64,
}

/// A control group. It is removed when the value is dropped, if its processes have ended.
#[derive(Debug)]
pub struct Cgroup {
    is_version_2: bool,
    /// The directories of the two controllers. Version 2 has one for both.
    memory: PathBuf,
    io: PathBuf,
}

fn write(directory: &Path, file: &str, text: &str) -> Result<(), String> {
    let path = directory.join(file);
    fs::write(&path, text).map_err(|error| format!("cannot write '{text}' to {}: {error}", path.display()))
}

/// Returns the directory of this process in a hierarchy of version 1.
fn own_directory(controller: &str) -> Option<PathBuf> {
    let own = fs::read_to_string("/proc/self/cgroup").ok()?;
    let path = own.lines().find_map(|line| Some(line.split_once(&format!(":{controller}:/"))?.1))?;
    let top = Path::new(ROOT).join(controller);
    // A container may have mounted its own group as the top.
    Some(if top.join(path).is_dir() { top.join(path) } else { top })
}

impl Cgroup {
    /// Creates a group with this limit of memory, and without swap space.
    ///
    /// # Errors
    /// If the system does not permit it.
    pub fn create(memory_bytes: u64) -> Result<Self, String> {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let name = format!("quorate-test-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let this = match own_directory("memory").zip(own_directory("blkio")) {
            Some((memory, io)) => {
                Self { is_version_2: false, memory: memory.join(&name), io: io.join(&name) }
            }
            None => {
                // Only the root may have both processes and children with controllers.
                let root = Path::new(ROOT);
                write(root, "cgroup.subtree_control", "+memory +io")?;
                Self { is_version_2: true, memory: root.join(&name), io: root.join(&name) }
            }
        };
        for directory in [&this.memory, &this.io] {
            fs::create_dir_all(directory)
                .map_err(|error| format!("cannot create {}: {error}", directory.display()))?;
        }
        let (limit, swap) = match this.is_version_2 {
            true => ("memory.max", "memory.swap.max"),
            false => ("memory.limit_in_bytes", "memory.swappiness"),
        };
        write(&this.memory, limit, &memory_bytes.to_string())?;
        // The file is missing if the kernel has no swap.
        let _ = write(&this.memory, swap, "0");
        Ok(this)
    }

    /// Limits the speed of a device, which is given as `MAJOR:MINOR`.
    ///
    /// # Errors
    /// If the kernel cannot throttle devices.
    pub fn limit_disk(&self, device: &str, speed: DiskSpeed) -> Result<(), String> {
        let DiskSpeed { bytes_per_second: bytes, operations_per_second: operations } = speed;
        if self.is_version_2 {
            let limits = format!("{device} rbps={bytes} wbps={bytes} riops={operations} wiops={operations}");
            return write(&self.io, "io.max", &limits);
        }
        let limits = [
            ("read_bps", bytes),
            ("write_bps", bytes),
            ("read_iops", operations),
            ("write_iops", operations),
        ];
        limits.iter().try_for_each(|(name, limit)| {
            write(&self.io, &format!("blkio.throttle.{name}_device"), &format!("{device} {limit}"))
        })
    }

    /// Returns a command that enters the group, and then replaces itself by `command`.
    #[must_use]
    pub fn enclose(&self, command: &Command) -> Command {
        let mut shell = Command::new("sh");
        shell.args(["-c", r#"echo $$ >"$0" && echo $$ >"$1" && shift && exec "$@""#]);
        shell.args([&self.memory, &self.io].map(|directory| directory.join("cgroup.procs")));
        shell.arg(command.get_program()).args(command.get_args());
        shell
    }

    /// Drops the pages of files that the processes of this group have read, also mapped ones.
    /// Version 2 needs Linux 5.19 for this.
    pub fn drop_page_cache(&self) {
        // Both report an error if some memory stays, as that of a running process does.
        let _ = match self.is_version_2 {
            true => write(&self.memory, "memory.reclaim", "1T"),
            false => write(&self.memory, "memory.force_empty", "0"),
        };
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.memory);
        let _ = fs::remove_dir(&self.io);
    }
}
