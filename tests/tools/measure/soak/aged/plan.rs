//! The flags of a run, and what its seed chooses.

use std::fmt;
use std::path::PathBuf;

use clap::{Args, ValueEnum};
use quorate_harness::rng::Rng;
use quorate_harness::{binary, cli};

pub(super) const MIB: u64 = 1 << 20;
pub(super) const FOUNDERS: [usize; 3] = [1, 2, 3];
/// The node that joins and leaves.
pub(super) const EXTRA_NODE: usize = 4;

#[derive(Debug, Args)]
#[group(id = "aged flags")]
#[command(next_help_heading = "An aged cluster (needs root)")]
pub(crate) struct Flags {
    /// Instead of injecting faults, fill a cluster and operate it
    #[arg(id = "aged", long, conflicts_with_all = ["minutes", "nodes", "faults", "only", "slow_links"])]
    pub(crate) is_chosen: bool,
    /// The limit of each node's memory, in MiB
    #[arg(long, requires = "aged", default_value_t = 128, value_parser = clap::value_parser!(u64).range(64..1 << 20))]
    memory: u64,
    /// The size of the backlogs, in MiB [default: 2.5 times the memory]
    #[arg(long, requires = "aged", value_parser = clap::value_parser!(u64).range(..1 << 24))]
    backlog: Option<u64>,
    /// The size of each disk, in MiB. The step `history` fills it [default: by the data]
    #[arg(long, requires = "aged", value_parser = clap::value_parser!(u64).range(256..1 << 24))]
    disk: Option<u64>,
    /// What the node of the step `add-small` has too little of [default: by the seed]
    #[arg(long, requires = "aged", value_enum)]
    small: Option<Resource>,
    /// How much of the memory the data takes [default: half or full, by the seed]
    #[arg(long, requires = "aged", value_enum)]
    fill: Option<Fill>,
    /// The number of shards [default: 1 or 4, by the seed]
    #[arg(long, requires = "aged", value_parser = clap::value_parser!(u16).range(1..=16))]
    shards: Option<u16>,
    /// Fill the memory only with these kinds of state [default: all, in shares by the seed]
    #[arg(long, requires = "aged", value_enum, value_delimiter = ',')]
    kinds: Vec<Kind>,
    /// Perform these steps, in this order [default: all]
    #[arg(long, requires = "aged", value_enum, value_delimiter = ',')]
    steps: Vec<Step>,
    /// Test `quorate-server` and `quorate` of this directory [default: those of this checkout]
    #[arg(long, requires = "aged", value_name = "DIRECTORY")]
    programs: Option<PathBuf>,
    /// Run the older server of this directory until the step `upgrade`
    #[arg(long, requires = "aged", value_name = "DIRECTORY", required_if_eq("steps", "upgrade"))]
    upgrade_from: Option<PathBuf>,
    /// Run no clients during the steps, so that the times are those of the operations alone
    #[arg(long, requires = "aged")]
    no_load: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Fill {
    Empty,
    Half,
    Full,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Resource {
    Memory,
    Disk,
}

/// A kind of state in memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Kind {
    Keys,
    Hashes,
    Locks,
    Names,
    Tenants,
    SleepingJobs,
    DeadLetters,
    Events,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Step {
    /// Restart one node after the other with the programs under test
    Upgrade,
    /// Search the backlogs and the histories
    Search,
    /// Restart the leader
    Restart,
    /// Stop a node while the others write a quarter of the size of their data
    CatchUp,
    /// Add a node, drain it, and remove it
    Add,
    /// Add a node that is too small for the data, and remove it
    AddSmall,
    /// Remove a node, and add it with an empty disk
    Replace,
    /// Save a backup
    Save,
    /// Save a backup, and restore all nodes from it
    Restore,
    /// Fetch and acknowledge the backlogs
    Drain,
    /// Let a history outgrow the smallest disk, and stop another node
    History,
}

/// Returns the name of a value on the command line.
pub(super) fn name(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

#[derive(Debug)]
pub(super) struct Plan {
    pub(super) seed: u64,
    pub(super) memory_bytes: u64,
    pub(super) backlog_bytes: u64,
    pub(super) chosen_disk_bytes: Option<u64>,
    /// What the node of the step `add-small` has too little of.
    pub(super) small_resource: Resource,
    pub(super) fill: Fill,
    pub(super) shards: u16,
    /// Each kind, with the weight of its share of the memory.
    pub(super) kinds: Vec<(Kind, u64)>,
    pub(super) steps: Vec<Step>,
    pub(super) server: PathBuf,
    pub(super) cli: PathBuf,
    pub(super) older_server: Option<PathBuf>,
    pub(super) has_load: bool,
    /// The founder with the smallest disk.
    pub(super) smallest_node: usize,
}

impl Plan {
    pub(super) fn new(flags: &Flags, seed: u64) -> Self {
        // Each choice is drawn in any case, so that a flag changes no other choice.
        let mut rng = Rng::new(seed, 2);
        let fill = rng.pick(&[Fill::Half, Fill::Full]);
        let shards = rng.pick(&[1, 1, 4]);
        let smallest_node = rng.pick(&FOUNDERS);
        // With powers of two, one kind often takes most of the memory.
        let mut kinds = Vec::from_iter(Kind::value_variants().iter().map(|kind| (*kind, 1 << rng.below(6))));
        kinds.retain(|(kind, _)| flags.kinds.is_empty() || flags.kinds.contains(kind));
        let small_resource = rng.pick(Resource::value_variants());
        let mut steps = flags.steps.clone();
        if steps.is_empty() {
            steps.extend(Step::value_variants());
            steps.retain(|step| *step != Step::Upgrade || flags.upgrade_from.is_some());
        }
        let (server, cli) = match &flags.programs {
            Some(directory) => (directory.join("quorate-server"), directory.join("quorate")),
            None => (binary().to_owned(), cli().to_owned()),
        };
        Self {
            seed,
            memory_bytes: flags.memory * MIB,
            backlog_bytes: flags.backlog.unwrap_or(flags.memory * 5 / 2) * MIB,
            chosen_disk_bytes: flags.disk.map(|mib| mib * MIB),
            small_resource: flags.small.unwrap_or(small_resource),
            fill: flags.fill.unwrap_or(fill),
            shards: flags.shards.unwrap_or(shards),
            kinds,
            steps,
            server,
            cli,
            older_server: flags.upgrade_from.as_ref().map(|directory| directory.join("quorate-server")),
            has_load: !flags.no_load,
            smallest_node,
        }
    }

    /// By default, the smallest disk has what docs/operating/sizing.md asks for.
    pub(super) fn disk_bytes(&self, node: usize) -> u64 {
        const FILE_SYSTEM_BYTES: u64 = 64 * MIB;
        let needed_bytes = 3 * (self.backlog_bytes + self.memory_bytes) + 64 * MIB;
        let rank = (node + EXTRA_NODE - self.smallest_node) % EXTRA_NODE;
        // The step `history` blocks the second half until a stopped node returns.
        self.chosen_disk_bytes
            .map(|bytes| 2 * bytes)
            .unwrap_or(FILE_SYSTEM_BYTES + needed_bytes + rank as u64 * 256 * MIB)
    }

    /// The limit of a node that has too little memory.
    pub(super) fn small_memory_bytes(&self) -> u64 {
        self.memory_bytes / 2
    }

    /// The time after which a wait gives up. It is many times what a slow machine needs.
    pub(super) fn patience_ms(&self) -> u64 {
        60_000 + 100 * (self.memory_bytes + self.chosen_disk_bytes.unwrap_or(0).max(self.backlog_bytes)) / MIB
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kinds =
            Vec::from_iter(self.kinds.iter().map(|(kind, weight)| format!("{} {weight}", name(kind))));
        write!(
            out,
            "--seed {} --memory {} --backlog {} --fill {} --shards {} --small {}\ndisks of {:?} MiB; weights: {}",
            self.seed,
            self.memory_bytes / MIB,
            self.backlog_bytes / MIB,
            name(&self.fill),
            self.shards,
            name(&self.small_resource),
            FOUNDERS.map(|node| self.disk_bytes(node) / MIB),
            kinds.join(", "),
        )
    }
}
