//! Checks of the safety properties. Some run after each step of the simulation, the others at the
//! end of the run. Each file checks one property.
//!
//! Only the first violation is reported, and it ends the run, because later ones may be
//! consequences.

pub mod command_order;
pub mod complete_work;
pub mod deadlock;
pub mod deletions;
pub mod durable_terms;
pub mod election_safety;
pub mod exactly_once;
pub mod fencing_tokens;
pub mod getv_fill;
pub mod journal;
pub mod key_expiry;
pub mod leader_leases;
pub mod linearizable_keys;
pub mod live_messages;
pub mod lock_ages;
pub mod lock_rules;
pub mod locks;
pub mod lost_locks;
pub mod message_leases;
pub mod message_order;
pub mod message_turns;
pub mod node_faults;
pub mod passing_commands;
pub mod queues;
pub mod raft_log;
pub mod repeated_entries;
pub mod replica_digests;
pub mod reply_correctness;
pub mod unlogged_refusals;
pub mod user_copies;
pub mod verdicts;
pub mod violation;
pub mod waiting_reads;
pub mod wall_clock;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_engine::engine::ShardReport;
use quorate_engine::journal::{Persist, Recovered};
use quorate_engine::state::State;
use quorate_engine::state::table_id::TableId;
use quorate_protocol::id::{Index, NodeId, ShardId};
use quorate_protocol::live_messages::LiveDelivery;
use quorate_protocol::op::shard_of_topic;
use quorate_protocol::peer::LostLock;

use super::history::{History, LoggedReply, Place, Record};
use super::log_replay::LogReplay;
use super::run_plan::Plan;
use super::workload::names::ORDERED;
use verdicts::{Verdict, Verdicts};
use violation::{CheckResult, Violation};

/// All checks, and the data that they need.
pub struct Checks {
    /// All operations that clients have sent, with their outcomes.
    pub history: History,
    /// The first violation. It ends the run.
    pub violation: Option<Violation>,
    pub verdicts: Verdicts,
    /// Messages that clients received through subscriptions: time, topic, message ID, attempt,
    /// body.
    pub deliveries: Vec<queues::Pushed>,
    /// The messages of the topic `ORDERED` that clients received through subscriptions, for
    /// `message_order.rs`.
    pub ordered_pushes: Vec<message_order::Push>,
    /// The messages that told clients that they had lost a lock (LOCK … NOTIFY), with the times at
    /// which they arrived.
    pub lost_locks: Vec<(u64, LostLock)>,
    /// The live messages that clients have published, and their subscriptions.
    pub live_messages: live_messages::LiveMessages,
    /// For each client connection, the time at which it was closed, or at which its node froze for
    /// so long that the cluster may have released the client's locks.
    pub conn_ends: BTreeMap<u64, u64>,
    /// For each client connection, the times at which its node lost a link, a connection on which
    /// the node forwards requests of its clients to another node.
    cuts: BTreeMap<u64, Vec<u64>>,
    /// The number of reads that nodes answered from their read cache.
    pub hits: u64,
    /// The number of times that a node stopped itself because it had found damage on its disk.
    pub stops: u64,
    /// The number of log entries that leaders read from disk, because followers needed entries that
    /// were no longer in memory.
    pub log_reads: u64,
    /// How often a running node mapped a message file (a file with queue messages) into memory.
    pub mapped: u64,
    /// 1 if a second cluster was restored from a backup at the end of the run, to check the backup.
    /// Otherwise 0.
    pub restored: u64,
    /// True if this cluster was restored from a backup. Its logs do not begin with entry 1, so the
    /// checks of log entries are disabled.
    pub is_restored: bool,
    pub repeated_entries: repeated_entries::RepeatedEntries,
    leaders: election_safety::Leaders,
    leases: leader_leases::Leases,
    log: raft_log::Logs,
    replays: BTreeMap<ShardId, LogReplay>,
    lock_rules: BTreeMap<ShardId, lock_rules::LockRules>,
    /// Empty without `Plan::deletions`.
    deletions: BTreeMap<ShardId, deletions::Deletions>,
    /// The ways in which data has gone in this run.
    pub deletion_paths: BTreeSet<deletions::Path>,
    digests: replica_digests::Digests,
    turn_sizes: message_turns::Sizes,
    refusals: unlogged_refusals::UnloggedRefusals,
    /// For each node, what it must read from its journal after a restart.
    pub journal: Vec<journal::ExpectedJournal>,
    /// For each node, true if the simulator has damaged its disk. If any other node reports damage,
    /// this is a violation.
    damaged: Vec<bool>,
}

impl Checks {
    /// Returns the checks for a new cluster.
    #[must_use]
    pub fn new(nodes: usize, plan: &Plan) -> Self {
        let replay = |shard| (shard, LogReplay::new(shard, &plan.meta(NodeId(1), 0), plan.active_bug));
        Self {
            history: History::new(plan.rates),
            violation: None,
            verdicts: Verdicts::default(),
            deliveries: Vec::new(),
            ordered_pushes: Vec::new(),
            lost_locks: Vec::new(),
            live_messages: live_messages::LiveMessages::default(),
            conn_ends: BTreeMap::new(),
            cuts: BTreeMap::new(),
            hits: 0,
            stops: 0,
            log_reads: 0,
            mapped: 0,
            restored: 0,
            is_restored: false,
            repeated_entries: repeated_entries::RepeatedEntries::default(),
            leaders: election_safety::Leaders::default(),
            leases: leader_leases::Leases::default(),
            log: raft_log::Logs::new(nodes, plan.voters().collect()),
            replays: (0..plan.shards).map(ShardId).map(replay).collect(),
            lock_rules: BTreeMap::new(),
            deletions: (0..plan.shards)
                .filter(|_| plan.deletions)
                .map(|id| (ShardId(id), deletions::Deletions::new(plan.shards)))
                .collect(),
            deletion_paths: BTreeSet::new(),
            digests: replica_digests::Digests::default(),
            turn_sizes: message_turns::Sizes::default(),
            refusals: unlogged_refusals::UnloggedRefusals::default(),
            journal: (0..nodes).map(|_| journal::ExpectedJournal::default()).collect(),
            damaged: vec![false; nodes],
        }
    }

    /// Records a violation, unless there was an earlier one.
    pub fn fail(&mut self, property: &'static str, time: u64, text: String) {
        if self.violation.is_none() {
            self.violation = Some(Violation { property, time, text });
        }
    }

    /// Records a violation if a check has found one.
    pub fn record_result(&mut self, property: &'static str, time: u64, verdict: CheckResult) {
        if let Err(text) = verdict {
            self.fail(property, time, text);
        }
    }

    /// Records the result of a check that runs once in a run.
    pub fn record_verdict(&mut self, property: &'static str, time: u64, verdict: Verdict) {
        self.verdicts.count(property, &verdict);
        if let Verdict::Failed(text) = verdict {
            self.fail(property, time, text);
        }
    }

    /// Checks what a node is about to write to its disk: log entries, and replica records (such as
    /// term and vote).
    pub fn submitted(&mut self, time: u64, node: usize, batch: &Persist) {
        if self.is_restored {
            return;
        }
        let verdict = self.log.written(node, batch);
        self.record_result("log matching", time, verdict);
        self.journal[node].submitted(batch, |shard, index, term| self.log.chain_of(shard, index, term));
    }

    /// Records that a node has synced all batches of log entries up to number `seq` to its disk.
    pub fn durable(&mut self, node: usize, seq: u64) {
        self.journal[node].durable(seq);
    }

    /// Checks that a starting node has read from its disk what it wrote before.
    pub fn recovered(&mut self, time: u64, node: usize, recovered: &Recovered) {
        if self.is_restored {
            return;
        }
        let verdict = self.journal[node].recovered(recovered);
        self.record_result(
            "journal recovery",
            time,
            verdict.map_err(|text| format!("node {}: {text}", node + 1)),
        );
    }

    /// Records that a node has started. From now on, the checks assume that the node has exactly
    /// the data that it has read from its disk.
    pub fn started(&mut self, time: u64, node: usize, recovered: &Recovered) {
        if self.is_restored {
            return;
        }
        self.journal[node].started();
        let verdict = self.log.restarted(node, recovered);
        self.record_result("log matching", time, verdict);
    }

    /// Records that a client connection was closed, or that its node froze for so long that the
    /// cluster may have released the client's locks.
    pub fn conn_ended(&mut self, conn: u64, time: u64) {
        self.conn_ends.entry(conn).or_insert(time);
    }

    /// Checks a live message that a client has received on the connection `conn`.
    pub fn live_message_received(&mut self, time: u64, conn: u64, delivery: &LiveDelivery) {
        let verdict = self.live_messages.received(time, conn, delivery);
        self.record_result("live messages", time, verdict);
    }

    /// Records that a link was closed, a connection on which a node forwards requests of its
    /// clients to another node. `conns` are the connections of these clients.
    pub fn link_cut<'a>(&mut self, conns: impl Iterator<Item = &'a u64>, time: u64) {
        conns.for_each(|conn| self.cuts.entry(*conn).or_default().push(time));
    }

    /// Records that a node has a new, empty disk.
    pub fn emptied(&mut self, node: usize) {
        self.journal[node].emptied();
    }

    /// Records that the simulator has damaged the disk of a node.
    pub fn mark_damaged(&mut self, node: usize) {
        self.damaged[node] = true;
    }

    /// Returns true if the simulator has damaged the disk of this node, so that the node may report
    /// damage.
    #[must_use]
    pub fn may_be_damaged(&self, node: usize) -> bool {
        self.damaged[node]
    }

    /// Checks the replicas of a node after each turn of its engine. `when` converts a time on the
    /// node's clock to simulated time.
    pub fn observe(&mut self, time: u64, node: usize, reports: &[ShardReport], when: impl Fn(u64) -> u64) {
        for report in reports {
            let until = if report.lease > 0 { when(report.lease) } else { 0 };
            let verdict = self.leases.observe(time, node, report, until);
            self.record_result("one leader within a lease", time, verdict);
            let verdict = self.leaders.observe(time, node, report);
            self.record_result("one leader per term", time, verdict);
            if !self.is_restored {
                self.observe_log(time, node, report);
            }
            let verdict = self.digests.observe(node, report);
            self.record_result("equal digests", time, verdict);
        }
    }

    fn observe_log(&mut self, time: u64, node: usize, report: &ShardReport) {
        let verdict = self.log.leads(node, report);
        self.record_result("one leader per term", time, verdict);
        let mut first_applied = Vec::new();
        let verdict = self.log.applied(node, report, &self.journal, &mut first_applied);
        self.record_result("committed entries are never lost", time, verdict);
        for (index, commands) in first_applied {
            if let Some(commands) = commands {
                self.replay(time, report.shard, index, &commands);
            }
            self.digests.replayed(report.shard, index, self.replays[&report.shard].state().digest());
        }
    }

    /// Adds the places and the replies of an entry's commands to the history, and checks what they
    /// delete.
    fn replay(&mut self, time: u64, shard: ShardId, index: Index, commands: &Bytes) {
        let mut verdict = Ok(());
        self.observe_refusals(shard);
        self.replays.get_mut(&shard).expect("each shard has a replay").apply(index, commands, |step| {
            if let Some(deletions) = self.deletions.get_mut(&shard).filter(|_| verdict.is_ok()) {
                verdict = deletions.check(&step, &mut self.deletion_paths);
            }
            if verdict.is_ok() {
                let rules = self.lock_rules.entry(shard).or_default();
                verdict = rules.check(&step).map_err(|why| (lock_rules::PROPERTY, why));
            }
            self.turn_sizes.observe(&step);
            let (pos, stamp) = (step.ctx.at, step.lease_time());
            if let Some(logged) = step.command {
                let node = logged.requester.conn.node;
                self.history.applied(logged, Place { shard, pos, stamp, time, node });
            }
            for (command, reply) in step.replies {
                self.history.logged_replies.insert((shard, command), LoggedReply { reply, pos, time });
            }
        });
        if let Err((property, why)) = verdict {
            self.fail(property, time, why);
        }
    }

    fn observe_refusals(&mut self, shard: ShardId) {
        let shards = u16::try_from(self.replays.len()).expect("shards are few");
        self.refusals.observe(&self.history, (shard, shards), self.replays[&shard].state());
    }

    /// Returns the digest (a hash of the state) that the replicas of a shard had after this log
    /// entry, or `None` if no replica has applied it.
    #[must_use]
    pub fn digest_at(&self, shard: ShardId, index: u64) -> Option<u64> {
        self.digests.at(shard, index)
    }

    /// Returns the state of each shard after its last applied entry.
    pub fn states(&self) -> impl Iterator<Item = &State> {
        self.replays.values().map(LogReplay::state)
    }

    /// Returns the number of rows that a table has in all shards.
    pub fn row_count(&mut self, table: TableId) -> usize {
        self.replays.values_mut().map(|replay| replay.row_count(table)).sum()
    }

    /// Returns `LogReplay::deliveries` over all shards.
    #[must_use]
    pub fn deliveries(&self, content: u64) -> u32 {
        self.replays.values().map(|replay| replay.deliveries(content)).sum()
    }

    /// Returns `LogReplay::has_stored` over all shards.
    #[must_use]
    pub fn has_stored(&self, ending: &[u8]) -> bool {
        self.replays.values().any(|replay| replay.has_stored(ending))
    }

    /// Returns the number of committed entries of each shard.
    #[must_use]
    pub fn committed(&self) -> BTreeMap<ShardId, u64> {
        self.log.committed()
    }
}

impl Checks {
    /// Checks the whole history at the end of the run. `auditor` is the client that has read the
    /// remaining keys and messages. `reliable` is true if no node or link has failed.
    pub fn conclude(&mut self, time: u64, shards: u16, auditor: usize, reliable: bool) {
        (0..shards).for_each(|shard| self.observe_refusals(ShardId(shard)));
        // Returns the shard of a command, or `None` if the command concerns several shards.
        let home = |record: &Record| {
            let homes = record.op.shards(shards);
            homes.first().copied().filter(|_| homes.len() == 1)
        };
        let history = &self.history;
        let holds = locks::holds(history, &self.conn_ends);
        let ends = getv_fill::Ends { conns: &self.conn_ends, cuts: &self.cuts };
        let if_reliable =
            |check: &dyn Fn() -> CheckResult| if reliable { check().into() } else { Verdict::NotApplicable };
        let verdicts = [
            ("outcome", reply_correctness::check(history).into()),
            (unlogged_refusals::PROPERTY, self.refusals.check(history).into()),
            ("connection order", command_order::check(history, home).into()),
            ("linearizable registers", linearizable_keys::check(history)),
            (
                "one client fills a key at a time",
                getv_fill::check(history, &ends, &self.leaders.changes, home).into(),
            ),
            ("no stale fill is stored", getv_fill::check_tickets(history).into()),
            ("expiry", key_expiry::check(history, auditor).into()),
            ("lock exclusion", locks::exclusion(&holds).into()),
            ("rising tokens", locks::tokens(history, shards).into()),
            (
                "lost locks are reported",
                lost_locks::check(history, &self.lost_locks, &self.conn_ends, reliable).into(),
            ),
            ("UNLOCK passes waiting commands", if_reliable(&|| passing_commands::check(history))),
            ("fenced writes", fencing_tokens::check(history).into()),
            ("lock fairness", locks::fairness(history).into()),
            ("ages of locks", lock_ages::check(history).into()),
            ("no orphaned locks", locks::lock_info(history, auditor).into()),
            ("deadlock", deadlock::check(history, &holds, &self.conn_ends, shards).into()),
            ("queues", queues::check(history, &self.deliveries).into()),
            ("message order and groups", self.check_message_order(shards, reliable).into()),
            (
                "messages stay leased",
                if_reliable(&|| message_leases::check(history, &self.ordered_pushes, &self.conn_ends)),
            ),
            ("live messages follow earlier writes", self.live_messages.follow_writes(history).into()),
            ("turns, priorities, key limits and failures", message_turns::check(history, &self.turn_sizes)),
            ("work in steps looks complete", complete_work::check(history)),
            ("the end of a node fails no job", node_faults::check(history)),
            ("exactly-once steps", exactly_once::check(history, auditor).into()),
        ];
        drop(holds);
        for (property, verdict) in verdicts {
            self.record_verdict(property, time, verdict);
        }
    }

    fn check_message_order(&self, shards: u16, reliable: bool) -> CheckResult {
        let changes = self.leaders.changes.get(&shard_of_topic(ORDERED, shards));
        message_order::check(
            &self.history,
            &self.ordered_pushes,
            reliable,
            changes.map_or(&[], Vec::as_slice),
        )
    }
}
