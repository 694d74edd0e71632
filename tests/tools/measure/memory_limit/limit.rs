//! Starts a node under a memory limit.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::ValueEnum;
use quorate_harness::Cluster;

/// What limits the memory of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Kind {
    /// The parent of the node's cgroup
    Cgroup,
    /// `ulimit -d`
    Data,
    /// `ulimit -v`
    AddressSpace,
}

/// A memory limit for one node at a time.
pub(super) struct Limit {
    pub(super) kind: Kind,
    pub(super) mib: usize,
    /// The cgroup with the limit. The node runs in its child `node`.
    cgroup: Option<PathBuf>,
}

/// Creates a cgroup with a limit and without swap, below that of this process.
fn create_cgroup(bytes: usize) -> Option<PathBuf> {
    let own = fs::read_to_string("/proc/self/cgroup").ok()?;
    let below = |prefix: &str| own.lines().find_map(|line| Some(line.split_once(prefix)?.1));
    let (parent, limit, swap) = match below(":memory:/") {
        Some(own) => {
            (Path::new("/sys/fs/cgroup/memory").join(own), "memory.limit_in_bytes", "memory.swappiness")
        }
        None => (Path::new("/sys/fs/cgroup").join(below("0::/")?), "memory.max", "memory.swap.max"),
    };
    let cgroup = parent.join(format!("quorate-test-{}", std::process::id()));
    fs::create_dir(&cgroup).ok()?;
    if fs::write(cgroup.join(limit), bytes.to_string())
        .and_then(|()| fs::create_dir(cgroup.join("node")))
        .is_err()
    {
        let _ = fs::remove_dir(cgroup);
        return None;
    }
    // The file is missing if the kernel has no swap.
    let _ = fs::write(cgroup.join(swap), "0");
    Some(cgroup)
}

impl Limit {
    /// Uses `Kind::Data` if no cgroup can be created.
    pub(super) fn new(kind: Kind, mib: usize) -> Self {
        let cgroup = if kind == Kind::Cgroup { create_cgroup(mib << 20) } else { None };
        let kind = if kind == Kind::Cgroup && cgroup.is_none() { Kind::Data } else { kind };
        Self { kind, mib, cgroup }
    }

    pub(super) fn spawn(&self, cluster: &mut Cluster, id: usize) {
        let (enter, argument) = match (&self.cgroup, self.kind) {
            (Some(cgroup), _) => ("echo $$ >", cgroup.join("node/cgroup.procs").display().to_string()),
            (None, Kind::AddressSpace) => ("ulimit -v", (self.mib << 10).to_string()),
            (None, _) => ("ulimit -d", (self.mib << 10).to_string()),
        };
        let node = cluster.command(id);
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("{enter} \"$0\" && exec \"$@\""), &argument]);
        shell.arg(node.get_program()).args(node.get_args());
        cluster.spawn_with(id, shell);
    }
}

impl Drop for Limit {
    fn drop(&mut self) {
        if let Some(cgroup) = &self.cgroup {
            let _ = fs::remove_dir(cgroup.join("node"));
            let _ = fs::remove_dir(cgroup);
        }
    }
}
