//! Charges each instruction to the stage of a request that has caused it.
//!
//! That is the stage of the innermost inlined function that has one. Other code, such as `memcpy`
//! or a collection, belongs to its callers, in proportion to the instructions of their calls. So
//! the sum is exact, and its division is an estimate.

use std::collections::{BTreeSet, HashMap};
use std::path::Path;
use std::process::Command;

use super::profile::{Profile, Site};

/// Each stage with parts of the paths of its source files. The first match counts.
pub(super) const STAGES: [(&str, &[&str]); 9] = [
    ("parse, encode", &["protocol/src/command", "protocol/src/resp", "protocol/src/frame"]),
    ("connection", &["server/src/client/", "server/src/handoff/"]),
    ("router", &["engine/src/router/"]),
    ("cache, directory", &["src/cache/", "leader/invalidation"]),
    ("admission, proposal", &["engine/src/shard/leader/"]),
    ("the data itself", &["state/keys/", "state/locks/", "state/queues/"]),
    ("decode, dispatch", &["shard/apply", "state/mod.rs", "state/dedup", "state/sessions"]),
    (
        "Raft, journal, effects",
        &[
            "src/consensus/",
            "src/journal/",
            "engine/src/engine",
            "engine/src/shard/",
            "server/src/storage/",
            "server/src/peers/",
            "server/src/node/event_loop",
        ],
    ),
    ("runtime, other", &[]),
];
const OTHER: usize = STAGES.len() - 1;
/// A cost is passed up through this many callers without a stage.
const DEPTH_MAX: usize = 32;

/// Instructions and allocations.
pub(super) type Cost = [f64; 2];
pub(super) type Costs = [Cost; STAGES.len()];

/// The stages of the addresses in a program.
pub(super) struct StageMap(HashMap<u64, usize>);

impl StageMap {
    pub(super) fn new(program: &Path, profiles: &[Profile]) -> Self {
        let addresses =
            BTreeSet::from_iter(profiles.iter().flat_map(|it| &it.sites).filter_map(|site| site.address));
        let mut stages = HashMap::new();
        // This many fit into a command line.
        for addresses in Vec::from_iter(addresses.iter().map(|it| format!("{it:#x}"))).chunks(50_000) {
            let output =
                Command::new("llvm-addr2line").args(["-a", "-i", "-e"]).arg(program).args(addresses).output();
            let mut address = 0;
            for line in String::from_utf8_lossy(&output.expect("llvm-addr2line is installed").stdout).lines()
            {
                if let Some(digits) = line.strip_prefix("0x") {
                    address = u64::from_str_radix(digits, 16).expect("this is an address");
                } else if let Some(stage) =
                    STAGES.iter().position(|(_, paths)| paths.iter().any(|path| line.contains(path)))
                {
                    stages.entry(address).or_insert(stage);
                }
            }
        }
        Self(stages)
    }

    pub(super) fn costs(&self, profile: &Profile) -> Costs {
        let mut costs = Costs::default();
        let mut charge = |site: &Site, cost: Cost, unassigned: &mut [Cost]| match site
            .address
            .and_then(|it| self.0.get(&it))
        {
            Some(&stage) => add(&mut costs[stage], cost),
            None => add(&mut unassigned[site.function], cost),
        };
        let (mut unassigned, mut called) =
            (vec![Cost::default(); profile.functions], vec![0.0; profile.functions]);
        let (mut calls, mut total) = (Vec::new(), Cost::default());
        for site in &profile.sites {
            let cost = [if site.callee.is_none() { site.instructions } else { 0.0 }, site.allocations];
            charge(site, cost, &mut unassigned);
            add(&mut total, cost);
            if let Some(callee) = site.callee.filter(|_| site.instructions > 0.0) {
                called[callee] += site.instructions;
                calls.push((site, callee));
            }
        }
        for _ in 0..DEPTH_MAX {
            let of_callees = std::mem::replace(&mut unassigned, vec![Cost::default(); profile.functions]);
            for &(site, callee) in &calls {
                charge(
                    site,
                    of_callees[callee].map(|it| it * site.instructions / called[callee]),
                    &mut unassigned,
                );
            }
        }
        costs.iter().for_each(|cost| add(&mut total, cost.map(|it| -it)));
        costs[OTHER] = total;
        costs
    }
}

fn add(sum: &mut Cost, cost: Cost) {
    *sum = [sum[0] + cost[0], sum[1] + cost[1]];
}
