//! The machine of each node: a limit of memory, and a disk with the speed of a cloud volume.

use std::path::{Path, PathBuf};

use quorate_harness::cgroup::{Cgroup, DiskSpeed};
use quorate_harness::loop_disk::LoopDisk;

use super::plan::{EXTRA_NODE, MIB, Plan};

const CLOUD_VOLUME: DiskSpeed = DiskSpeed { bytes_per_second: 125 * MIB, operations_per_second: 3000 };

#[derive(Debug)]
pub(super) struct Machine {
    pub(super) cgroup: Cgroup,
    pub(super) disk: LoopDisk,
}

impl Machine {
    pub(super) fn data_dir(&self) -> PathBuf {
        self.disk.path().join("data")
    }

    /// The size of the node's snapshots and message files.
    pub(super) fn data_bytes(&self) -> u64 {
        ["snapshots", "messages"].iter().map(|name| size_of_files(&self.data_dir().join(name))).sum()
    }
}

fn size_of_files(directory: &Path) -> u64 {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.metadata().ok()).map(|file| file.len()).sum()
}

#[derive(Debug)]
pub(super) struct Machines(Vec<Machine>);

impl Machines {
    pub(super) fn create(plan: &Plan) -> Result<Self, String> {
        // A page counts for the group that reads it first. If that were a node, `drop_page_caches`
        // would drop its program too.
        for program in plan.older_server.iter().chain([&plan.server]) {
            std::fs::read(program).unwrap_or_else(|error| panic!("{}: {error}", program.display()));
        }
        let create = |node| {
            let cgroup = Cgroup::create(plan.memory_bytes)?;
            let disk = LoopDisk::create(plan.disk_bytes(node))?;
            cgroup.limit_disk(disk.device(), CLOUD_VOLUME)?;
            Ok(Machine { cgroup, disk })
        };
        (1..=EXTRA_NODE).map(create).collect::<Result<_, String>>().map(Self)
    }

    pub(super) fn of(&self, node: usize) -> &Machine {
        &self.0[node - 1]
    }

    pub(super) fn drop_page_caches(&self) {
        self.0.iter().for_each(|machine| machine.cgroup.drop_page_cache());
    }
}
