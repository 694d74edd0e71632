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

    pub(super) fn snapshot_bytes(&self) -> u64 {
        size_of_files(&self.data_dir().join("snapshots"))
    }

    /// The space that the node has taken or can take.
    pub(super) fn usable_bytes(&self) -> u64 {
        self.disk.free_bytes() + self.data_bytes() + size_of_files(&self.data_dir().join("journal"))
    }
}

fn size_of_files(directory: &Path) -> u64 {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.metadata().ok()).map(|file| file.len()).sum()
}

#[derive(Debug)]
pub(super) struct Machines {
    all: Vec<Machine>,
    /// Replaces the group of the extra node while that has too little memory.
    pub(super) small_cgroup: Cgroup,
}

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
        let all = (1..=EXTRA_NODE).map(create).collect::<Result<Vec<_>, String>>()?;
        let small_cgroup = Cgroup::create(plan.small_memory_bytes())?;
        small_cgroup.limit_disk(all[EXTRA_NODE - 1].disk.device(), CLOUD_VOLUME)?;
        Ok(Self { all, small_cgroup })
    }

    pub(super) fn of(&self, node: usize) -> &Machine {
        &self.all[node - 1]
    }

    pub(super) fn drop_page_caches(&self) {
        self.all.iter().for_each(|machine| machine.cgroup.drop_page_cache());
    }
}
