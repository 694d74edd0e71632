//! A disk of a chosen size: ext4 on a loop device. This needs root.
//!
//! Unlike a file system in memory, it has a page cache that can be cold, and a device whose speed
//! a control group can limit.

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use rustix::fs::{FallocateFlags, fallocate, major, minor, stat, statvfs};

use crate::scratch::Scratch;

/// The default of most disks. A loop device can have twenty times as much.
const READ_AHEAD_KIB: &str = "128";

/// A mounted disk. It is removed when the value is dropped.
#[derive(Debug)]
pub struct LoopDisk {
    mount_point: Scratch,
    /// `MAJOR:MINOR`.
    device: String,
}

fn succeed(command: &mut Command) -> Result<(), String> {
    let program = command.get_program().display().to_string();
    let output = command.output().map_err(|error| format!("cannot run {program}: {error}"))?;
    let why = String::from_utf8_lossy(&output.stderr);
    if output.status.success() { Ok(()) } else { Err(format!("{program} has failed: {}", why.trim())) }
}

/// Starts this program again in a mount namespace of its own, unless it has done so. Its disks then
/// go with it, even if it is killed.
///
/// # Errors
/// If the system does not permit it.
pub fn enter_mount_namespace() -> Result<(), String> {
    const MARK: &str = "HAS_OWN_MOUNTS";
    if std::env::var_os(MARK).is_some() {
        return Ok(());
    }
    succeed(Command::new("unshare").args(["--mount", "true"]))?;
    let mut again = Command::new("unshare");
    again.arg("--mount").arg(std::env::current_exe().map_err(|error| error.to_string())?);
    Err(again.args(std::env::args_os().skip(1)).env(MARK, "1").exec().to_string())
}

impl LoopDisk {
    /// Creates a disk in a sparse file of the temporary directory.
    ///
    /// # Errors
    /// If the system does not permit it.
    pub fn create(bytes: u64) -> Result<Self, String> {
        // The file loses its name at the end of this function, and its space with the mount.
        let images = Scratch::new();
        let image = images.path().join("disk");
        File::create(&image).and_then(|file| file.set_len(bytes)).map_err(|error| error.to_string())?;
        let mut format = Command::new("mkfs.ext4");
        format.args(["-q", "-m0", "-b4096", "-N16384", "-Elazy_itable_init=0,lazy_journal_init=0"]);
        succeed(format.arg(&image))?;
        let mut this = Self { mount_point: Scratch::new(), device: String::new() };
        succeed(Command::new("mount").args(["-o", "loop,noatime"]).arg(&image).arg(this.path()))?;
        let number = stat(this.path()).map_err(|error| error.to_string())?.st_dev;
        this.device = format!("{}:{}", major(number), minor(number));
        let settings = fs::canonicalize(format!("/sys/dev/block/{}", this.device));
        let settings = settings.map_err(|error| format!("the device is not in /sys: {error}"))?;
        // Otherwise the file has a second page cache. Some file systems cannot do without it.
        let device = Path::new("/dev").join(settings.file_name().unwrap_or_default());
        let _ = succeed(Command::new("losetup").arg("--direct-io=on").arg(device));
        fs::write(settings.join("queue/read_ahead_kb"), READ_AHEAD_KIB)
            .map_err(|error| format!("cannot set the read-ahead: {error}"))?;
        Ok(this)
    }

    /// The directory at which the disk is mounted.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.mount_point.path()
    }

    /// The device, as `MAJOR:MINOR`.
    #[must_use]
    pub fn device(&self) -> &str {
        &self.device
    }

    /// The free space.
    ///
    /// # Panics
    /// If the disk is no longer mounted.
    #[must_use]
    pub fn free_bytes(&self) -> u64 {
        let space = statvfs(self.path()).expect("the disk is mounted");
        space.f_bavail * space.f_frsize
    }

    /// Takes this much space, as another program would. 0 gives it back.
    ///
    /// # Panics
    /// If less is free.
    pub fn set_ballast(&self, bytes: u64) {
        let path = self.path().join("ballast");
        let file = File::create(path).expect("the file can be created");
        if bytes > 0 {
            fallocate(&file, FallocateFlags::empty(), 0, bytes).expect("the disk has this space");
        }
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        // The kernel frees the loop device with the mount.
        let _ = Command::new("umount").args(["-q", "-l"]).arg(self.path()).status();
    }
}
