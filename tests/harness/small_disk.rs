//! Replaces a node's data directory by a small file system in memory, to test full disks.
//!
//! A node reserves disk space with a file, and uses this space when the disk is full. The tests
//! need a node that has this reserve. So `move_node` waits until the file exists.

use std::fs;
use std::io::Write;
use std::path::PathBuf;
use std::process::Command;

use crate::real_cluster::Cluster;
use crate::wait::poll;

/// A small file system that replaces a node's data directory. Drop this value before the cluster,
/// because the cluster cannot remove its directories while the file system is mounted.
#[derive(Debug)]
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Stops a running node, moves its directory to a file system of this size, and restarts it.
    ///
    /// # Errors
    /// If no file system can be mounted. The node is then stopped, and its directory is unchanged.
    ///
    /// # Panics
    /// If the node does not stop or start.
    pub fn move_node(cluster: &mut Cluster, id: usize, mebibytes: u64) -> Result<Self, String> {
        Self::mount(cluster, id, &format!("-t tmpfs -o mode=700,size={mebibytes}m"))
    }

    /// Like `move_node`, with a file system that reports no size.
    ///
    /// # Errors
    /// If no file system can be mounted.
    pub fn move_node_to_ramfs(cluster: &mut Cluster, id: usize) -> Result<Self, String> {
        Self::mount(cluster, id, "-t ramfs -o mode=700")
    }

    fn mount(cluster: &mut Cluster, id: usize, options: &str) -> Result<Self, String> {
        let data = cluster.data_dir(id);
        assert_eq!(cluster.stop(id), Some(0));
        let script = "rm -f \"$0\"/journal/reserve \"$0\"/journal/*.next && cp -a \"$0\" \"$0.aside\" && \
             { mount $1 none \"$0\" || { rm -r \"$0.aside\"; false; }; } && \
             cp -a \"$0.aside\"/. \"$0\" && rm -r \"$0.aside\"";
        let moved = Command::new("sh").args(["-c", script]).arg(&data).arg(options).status();
        if !moved.is_ok_and(|status| status.success()) {
            return Err("no file system can be mounted here (that needs root)".to_owned());
        }
        let disk = Self(data);
        cluster.spawn(id);
        cluster.wait_ready(id);
        poll("the node has created its reserve", || disk.0.join("journal/reserve").exists().then_some(()));
        Ok(disk)
    }

    /// Fills the disk with a file that does not belong to the node.
    ///
    /// # Panics
    /// If the file cannot be created.
    pub fn fill(&self) {
        let mut ballast = fs::File::create(self.ballast()).expect("the file can be created");
        while ballast.write_all(&[1; 64 << 10]).is_ok() {}
    }

    fn ballast(&self) -> PathBuf {
        self.0.join("ballast")
    }

    /// Removes the file that fills the disk.
    ///
    /// # Panics
    /// If `fill` was not called.
    pub fn clear(&self) {
        fs::remove_file(self.ballast()).expect("the file can be removed");
    }

    /// Stops the node and copies its directory back to the original file system. The node stays
    /// stopped.
    ///
    /// # Panics
    /// If the node does not stop, or its files cannot be copied.
    pub fn move_back(self, cluster: &mut Cluster, id: usize) {
        assert_eq!(cluster.stop(id), Some(0));
        let script =
            "cp -a \"$0\" \"$0.aside\" && umount \"$0\" && cp -a \"$0.aside\"/. \"$0\" && rm -r \"$0.aside\"";
        let moved = Command::new("sh").args(["-c", script]).arg(&self.0).status();
        assert!(moved.is_ok_and(|status| status.success()), "the files of node {id} cannot be copied back");
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // After `move_back` nothing is mounted, so `umount` fails, which is harmless.
        let _ = Command::new("umount").args(["-q", "-l"]).arg(&self.0).status();
    }
}
