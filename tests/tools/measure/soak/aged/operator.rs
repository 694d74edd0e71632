//! The cluster of a run, and what all steps do with it: start and stop nodes, wait, and check the
//! rules that hold at all times.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_client::{Node, ShardInfo, Status};
use quorate_harness::metrics::metric;
use quorate_harness::rng::Rng;
use quorate_harness::{Cluster, cpu_ms, millis};
use tokio::runtime::Handle;

use super::backlog::{filler, topic};
use super::machines::Machines;
use super::mix::Sample;
use super::plan::{EXTRA_NODE, FOUNDERS, Fill, MIB, Plan};
use super::rules::{Cost, Findings, LOOP_READ_BYTES_MAX, Leadership, Rule, handovers, unplanned_elections};
use super::session::{AGED_DATABASE, LOAD_DATABASE, Session, error_of, words};
use super::watch::{Refusals, Seen, Watch};
use crate::soak::clients::Clients;
use crate::soak::faults::{Soak, wait};
use crate::soak::health::{REQUEST_TIMEOUT, find_problem};
use crate::soak::load::{FalseAck, Load};
use crate::soak::results::Ledger;

const POLL_INTERVAL_MS: u64 = 20;
/// A node avoids leadership for 10 s after a slow write, and for longer if that happens again.
const PREFERRED_LEADER_WAIT_MS: u64 = 15_000;
/// A node logs these when it gives up a snapshot.
const FAILED_LOADS: [&str; 3] = ["too little memory to load", "cannot load a snapshot", "would not load"];

pub(super) struct Operator<'a> {
    pub(super) plan: &'a Plan,
    pub(super) machines: &'a Machines,
    pub(super) soak: Soak,
    pub(super) load: Load,
    pub(super) watch: Arc<Watch>,
    pub(super) rng: Rng,
    pub(super) findings: Findings,
    pub(super) costs: Vec<Cost>,
    /// What the cluster was filled with.
    pub(super) inventory: Vec<String>,
    pub(super) samples: Vec<Sample>,
    /// The refusals that the commands of the present step have got.
    pub(super) refusals: Refusals,
    /// The rule that refusals and full disks violate in the present step, if it has its own.
    pub(super) step_rule: Option<Rule>,
    /// True while the extra node starts with too little memory.
    pub(super) uses_small_cgroup: bool,
    /// Of each shard, at the last check. Empty if elections do not count.
    leaderships: BTreeMap<u64, Leadership>,
    /// The handovers of each shard that the nodes had logged at the last check.
    handovers: BTreeMap<u64, u64>,
    step_began_ms: u64,
    /// The length of each node's log at the end of the last step.
    log_lengths: [usize; EXTRA_NODE],
}

fn connect(cluster: &Cluster, handle: &Handle) -> Arc<Clients> {
    let addresses = (1..=EXTRA_NODE).map(|node| cluster.address(node).to_string()).collect();
    Arc::new(handle.block_on(Clients::connect(addresses, FOUNDERS.len())).expect("the cluster serves"))
}

impl<'a> Operator<'a> {
    /// Founds the cluster.
    pub(super) fn start(
        plan: &'a Plan,
        machines: &'a Machines,
        handle: Handle,
        false_ack: Option<FalseAck>,
    ) -> Self {
        let mut cluster = Cluster::plan(FOUNDERS.len()).with_default_timing();
        cluster.shards = plan.shards;
        cluster.plan_node();
        for node in 1..=EXTRA_NODE {
            cluster.set_program(node, plan.older_server.as_ref().unwrap_or(&plan.server));
            cluster.set_data_dir(node, machines.of(node).data_dir());
        }
        let watch = Watch::start(&cluster, plan);
        for node in FOUNDERS {
            cluster.spawn_with(node, machines.of(node).cgroup.enclose(&cluster.command(node)));
            watch.node(node).pid = Some(cluster.pid(node));
        }
        FOUNDERS.iter().for_each(|node| cluster.wait_ready(*node));
        let clients = connect(&cluster, &handle);
        let load = Load::new(plan.shards, false_ack);
        handle.block_on(load.queues.prepare(&clients.at(0))).expect("a new cluster takes settings");
        let ledger = Arc::new(Ledger::new(plan.shards).with_memory_limit());
        Self {
            plan,
            machines,
            soak: Soak::new(cluster, None, handle, clients, ledger, plan.seed),
            load,
            watch,
            rng: Rng::new(plan.seed, 4),
            findings: Findings::default(),
            costs: Vec::new(),
            inventory: Vec::new(),
            samples: Vec::new(),
            refusals: Refusals::default(),
            step_rule: None,
            uses_small_cgroup: false,
            leaderships: BTreeMap::new(),
            handovers: BTreeMap::new(),
            step_began_ms: 0,
            log_lengths: [0; EXTRA_NODE],
        }
    }

    /// Starts the checked load and the bystanders, and counts elections from now on.
    pub(super) fn start_load(&mut self) {
        self.handovers = self.logged_handovers();
        self.leaderships = self.leaderships().unwrap_or_default();
        FOUNDERS.iter().for_each(|node| self.watch.node(*node).has_bystander = true);
        if self.plan.has_load {
            self.load.start(&self.soak, self.plan.seed);
        }
    }

    /// Like `start_load`, for a restored cluster.
    pub(super) fn resume_load(&mut self) {
        self.soak.clients = connect(&self.soak.cluster, &self.soak.handle);
        self.soak.ledger.resume();
        self.start_load();
    }

    /// Forgets the terms, because the cluster ends.
    pub(super) fn forget_terms(&mut self) {
        self.leaderships.clear();
    }

    fn running_nodes(&self) -> Vec<usize> {
        self.soak.members.iter().copied().filter(|node| self.soak.cluster.runs(*node)).collect()
    }

    /// Connects to the database of the aged keys, on a node that runs.
    pub(super) fn session(&self) -> Session {
        self.session_in(AGED_DATABASE)
    }

    pub(super) fn session_in(&self, database: &'static str) -> Session {
        Session::new(self.soak.cluster.address(self.running_nodes()[0]), database)
    }

    /// Starts a node with a cold page cache.
    pub(super) fn spawn(&mut self, node: usize) {
        let is_small = node == EXTRA_NODE && self.uses_small_cgroup;
        let cgroup = if is_small { &self.machines.small_cgroup } else { &self.machines.of(node).cgroup };
        let cluster = &mut self.soak.cluster;
        cgroup.drop_page_cache();
        cluster.spawn_with(node, cgroup.enclose(&cluster.command(node)));
        let mut watched = self.watch.node(node);
        watched.pid = Some(cluster.pid(node));
        watched.recent_peak_bytes = 0;
    }

    /// Sends SIGTERM, and waits for the end.
    pub(super) fn terminate(&mut self, node: usize) {
        self.restart_ended_nodes();
        self.watch.node(node).has_bystander = false;
        let code = self.soak.cluster.stop(node);
        self.watch.node(node).pid = None;
        if code != Some(0) {
            self.findings
                .add(Rule::Completion, &format!("node {node} was stopped, and exited with {code:?}"));
        }
    }

    /// Stops a node as the manual says: when the others can do without it.
    pub(super) fn stop(&mut self, node: usize) -> Result<(), String> {
        self.retry(|this| this.ask(node)?.0.stop_risk.map_or(Ok(()), Err))?;
        self.terminate(node);
        self.check_terms(true)
    }

    /// Starts a member, and waits until it has caught up. Notes what that has taken.
    pub(super) fn bring_up(&mut self, node: usize, name: &str) -> Result<(), String> {
        self.spawn(node);
        let start_ms = millis();
        self.wait_for_replicas()?;
        self.note_cost(name, start_ms, node);
        self.watch.node(node).has_bystander = true;
        self.settle_leaders()
    }

    /// Notes what a node has taken since its start.
    pub(super) fn note_cost(&mut self, name: &str, start_ms: u64, node: usize) {
        self.costs.push(Cost {
            name: name.to_owned(),
            time_ms: millis() - start_ms,
            cpu_ms: cpu_ms(self.soak.cluster.pid(node)).unwrap_or(0),
            peak_bytes: self.watch.node(node).recent_peak_bytes,
        });
    }

    /// Reports the nodes that have ended by themselves, and starts them again.
    pub(super) fn restart_ended_nodes(&mut self) {
        for node in 1..=EXTRA_NODE {
            if let Some(status) = self.soak.cluster.take_exit(node) {
                let (rule, why) = match status.code() {
                    None => (Rule::Load, "; the kernel kills a node at its limit of memory"),
                    Some(_) => (Rule::Completion, ""),
                };
                self.findings.add(rule, &format!("node {node} has ended with {status}{why}"));
                self.spawn(node);
            }
        }
    }

    /// Repeats `attempt` until it succeeds. Returns its last error if that takes too long.
    pub(super) fn retry<T>(
        &mut self,
        mut attempt: impl FnMut(&mut Self) -> Result<T, String>,
    ) -> Result<T, String> {
        let deadline_ms = millis() + self.plan.patience_ms();
        loop {
            self.restart_ended_nodes();
            match attempt(self) {
                Err(_) if millis() < deadline_ms => wait(POLL_INTERVAL_MS),
                Err(why) => return Err(format!("after {} s: {why}", self.plan.patience_ms() / 1000)),
                done => return done,
            }
        }
    }

    /// Like `retry`, for commands that must not be refused.
    pub(super) fn insist<T>(&mut self, mut attempt: impl FnMut() -> Result<T, String>) -> Result<T, String> {
        self.retry(|this| attempt().inspect_err(|error| this.refusals.add(error.clone())))
    }

    pub(super) fn ask(&self, node: usize) -> Result<(Status, Vec<ShardInfo>), String> {
        let address = self.soak.cluster.address(node).to_string();
        let asked = async {
            let mut node = Node::connect(&address, REQUEST_TIMEOUT).await?;
            Ok::<_, quorate_client::Error>((node.status().await?, node.shards().await?))
        };
        self.soak.handle.block_on(asked).map_err(|error| format!("node {node}: {error}"))
    }

    /// Returns what these kinds of data take of the `memory` or `disk` of a node.
    pub(super) fn usage_bytes(&self, node: usize, resource: &str, kinds: &[&str]) -> u64 {
        let name = |kind| format!("quorate_{resource}_usage_bytes{{kind=\"{kind}\"}}");
        kinds.iter().map(|kind| metric(&self.soak.cluster, node, &name(kind))).sum()
    }

    fn statuses(&self) -> Result<Vec<Status>, String> {
        self.running_nodes().into_iter().map(|node| Ok(self.ask(node)?.0)).collect()
    }

    pub(super) fn problem(&self) -> Option<String> {
        self.soak.handle.block_on(find_problem(&self.soak.nodes(), self.plan.shards))
    }

    pub(super) fn is_healthy(&self) -> bool {
        self.problem().is_none() && self.commits().is_ok_and(|commits| self.have_applied(&commits).is_ok())
    }

    fn commits(&self) -> Result<BTreeMap<u64, u64>, String> {
        let mut commits = BTreeMap::new();
        for row in self.statuses()?.into_iter().flat_map(|status| status.shards) {
            let commit = commits.entry(row.shard).or_insert(0);
            *commit = row.commit.max(*commit);
        }
        Ok(commits)
    }

    fn have_applied(&self, commits: &BTreeMap<u64, u64>) -> Result<(), String> {
        for status in self.statuses()? {
            if let Some(row) = status.shards.iter().find(|row| Some(&row.applied) < commits.get(&row.shard)) {
                return Err(format!("node {} has not caught up in shard {}", status.node, row.shard));
            }
        }
        Ok(())
    }

    /// Waits until each shard has the replicas that it should have, and all have caught up.
    pub(super) fn wait_for_replicas(&mut self) -> Result<(), String> {
        // The second round is for what was written during the first.
        for _ in 0..2 {
            let commits = self.retry(|this| this.problem().map_or_else(|| this.commits(), Err))?;
            self.retry(|this| this.have_applied(&commits))?;
        }
        Ok(())
    }

    /// Waits until nothing is left of an operation.
    pub(super) fn settle(&mut self) -> Result<(), String> {
        self.wait_for_replicas()?;
        self.wait_for_preferred_leaders()?;
        self.check_terms(false)
    }

    /// Waits for the handovers that follow a change of the nodes.
    pub(super) fn settle_leaders(&mut self) -> Result<(), String> {
        self.wait_for_preferred_leaders()?;
        self.check_terms(true)
    }

    fn wait_for_preferred_leaders(&mut self) -> Result<(), String> {
        let deadline_ms = millis() + PREFERRED_LEADER_WAIT_MS;
        self.retry(|this| {
            let shards = this.ask(this.running_nodes()[0])?.1;
            let is_preferred = |row: &ShardInfo| row.leader == row.target.first().copied();
            let is_done = shards.iter().all(is_preferred) || millis() > deadline_ms;
            if is_done { Ok(()) } else { Err("a shard lacks its preferred leader".to_owned()) }
        })
    }

    fn leaderships(&self) -> Result<BTreeMap<u64, Leadership>, String> {
        let statuses = self.statuses()?;
        let shards = self.ask(self.running_nodes()[0])?.1;
        let runs = |node: &&u64| statuses.iter().any(|status| status.node == **node);
        let newest = |info: &ShardInfo| {
            let shard = info.shard;
            let rows = statuses.iter().flat_map(|status| &status.shards).filter(|row| row.shard == shard);
            let row = rows.max_by_key(|row| (row.term, row.role == "leader"));
            let leader = row.filter(|row| row.role == "leader").and_then(|row| Some((row.term, row.leader?)));
            let (term, leader) = leader.ok_or_else(|| format!("shard {shard} has no leader"))?;
            let is_preferred = info.target.iter().find(runs) == Some(&leader);
            Ok((shard, Leadership { term, leader, is_preferred }))
        };
        shards.iter().map(newest).collect()
    }

    /// The node that leads shard 0.
    pub(super) fn leader(&mut self) -> Result<usize, String> {
        let leader = self.retry(|this| this.leaderships())?[&0].leader;
        Ok(usize::try_from(leader).expect("the id is small"))
    }

    fn logged_handovers(&self) -> BTreeMap<u64, u64> {
        let mut counts = BTreeMap::new();
        for node in 1..=EXTRA_NODE {
            handovers(&self.soak.cluster.log(node)).for_each(|shard| *counts.entry(shard).or_default() += 1);
        }
        counts
    }

    /// Compares the terms with those of the last check.
    pub(super) fn check_terms(&mut self, moves_leaders: bool) -> Result<(), String> {
        let present = self.retry(|this| this.leaderships())?;
        let mut logged = self.logged_handovers();
        for (shard, before) in &mut self.leaderships {
            let after = present[shard];
            // A handover may be logged, but not yet complete. It then counts in the next check.
            let counted = self.handovers.entry(*shard).or_default();
            let new = logged.remove(shard).unwrap_or(0).saturating_sub(*counted);
            *counted += new.min(after.term.saturating_sub(before.term));
            let count = unplanned_elections(*before, after, moves_leaders, new);
            if count > 0 {
                let what = format!(
                    "{count} unplanned elections in shard {shard}: node {} led in term {}, node {} leads in term {}",
                    before.leader, before.term, after.leader, after.term
                );
                self.findings.add(Rule::Unnoticed, &what);
            }
            *before = after;
        }
        Ok(())
    }

    /// Overwrites a few keys in each shard, until the log has grown by at least `bytes`.
    pub(super) fn overwrite_keys(&mut self, bytes: u64) -> Result<(), String> {
        const KEYS: usize = 16;
        const VALUE_BYTES: usize = 16 << 10;
        let (mut session, shards) = (self.session_in(LOAD_DATABASE), self.plan.shards);
        let round_bytes = (KEYS * VALUE_BYTES) as u64 * u64::from(shards);
        for round in 0..bytes.div_ceil(round_bytes).max(1) {
            for shard in 0..shards {
                let prefix = topic("overwritten", shard, shards);
                let set = |n| words!["SET", format!("{prefix}-{n}"), filler(round, VALUE_BYTES)];
                let mut sets = Vec::from_iter((0..KEYS).map(set));
                self.retry(|this| {
                    let replies = session.send(&sets);
                    let mut errors = replies.iter().map(error_of);
                    sets.retain(|_| errors.next().flatten().is_some());
                    let Some(error) = replies.iter().find_map(error_of) else { return Ok(()) };
                    this.refusals.add(format!("SET got -{error}"));
                    Err(format!("SET got -{error}"))
                })?;
            }
        }
        Ok(())
    }

    pub(super) fn begin_step(&mut self, name: &str) {
        println!("{name}");
        name.clone_into(&mut self.findings.step);
        self.machines.drop_page_caches();
        self.step_began_ms = millis();
    }

    /// Judges what was seen during a step, and prints it.
    pub(super) fn end_step(&mut self) {
        let (mut peak_bytes, mut turn_read_bytes, mut longest_round_ms) = (0, 0, 0);
        for node in 1..=EXTRA_NODE {
            let seen = std::mem::take(&mut self.watch.node(node).seen);
            peak_bytes = seen.peak_bytes.max(peak_bytes);
            turn_read_bytes = seen.turn_read_bytes.max(turn_read_bytes);
            longest_round_ms = seen.longest_round_ms.max(longest_round_ms);
            self.judge_node(node, &seen);
            self.judge_log(node);
        }
        let refusals = std::mem::take(&mut self.refusals);
        self.judge_refusals("the operator", &refusals);
        let count = self.soak.ledger.take_out_of_memory();
        if count > 0 && self.plan.fill != Fill::Full {
            self.findings.add(Rule::Unnoticed, &format!("the checked load got -OOM {count} times"));
        }
        self.step_rule = None;
        println!(
            "  {:.1} s; at most {} MiB of memory, {} KiB read in a turn, {longest_round_ms} ms for a bystander's 7 commands",
            (millis() - self.step_began_ms) as f64 / 1000.0,
            peak_bytes / MIB,
            turn_read_bytes >> 10,
        );
    }

    fn judge_node(&mut self, node: usize, seen: &Seen) {
        if seen.turn_read_bytes > LOOP_READ_BYTES_MAX {
            let mib = seen.turn_read_bytes / MIB;
            self.findings
                .add(Rule::Turn, &format!("the loop of node {node} read {mib} MiB while one request waited"));
        }
        if seen.had_full_disk {
            let rule = self.step_rule.unwrap_or(Rule::CatchUp);
            self.findings.add(rule, &format!("the disk of node {node} was full"));
        }
        self.judge_refusals(&format!("a client of node {node}"), &seen.refusals);
    }

    fn judge_refusals(&mut self, client: &str, refusals: &Refusals) {
        let rule = self.step_rule.unwrap_or(Rule::Unnoticed);
        for (kind, (count, text)) in &refusals.0 {
            let adds_data = ["SET got -OOM", "PUB got -OOM"].contains(&kind.as_str());
            if !(adds_data && self.plan.fill == Fill::Full) {
                self.findings.add(rule, &format!("{client}, {count} times: {text}"));
            }
        }
    }

    fn judge_log(&mut self, node: usize) {
        let log = self.soak.cluster.log(node);
        let new = log.get(self.log_lengths[node - 1]..).unwrap_or_default();
        for phrase in FAILED_LOADS.iter().filter(|phrase| new.contains(**phrase)) {
            let count = new.matches(phrase).count();
            self.findings.add(Rule::Load, &format!("node {node} has logged '{phrase}' {count} times"));
        }
        self.log_lengths[node - 1] = log.len();
    }
}
