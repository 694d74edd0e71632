//! All nodes of a cluster below the floor were stopped, and start with this release. Their logs end
//! at different entries. What a majority has stored must stay, and the level must rise.
//!
//! No engine writes entries below the floor any more, so `OldLog` puts them on the disks.

use quorate_engine::command_batch::{Batch, Logged};
use quorate_engine::deliberate_bugs::ActiveBug;
use quorate_engine::journal::{
    COMMANDS, Configuration, Entry, HardState, Meta, Persist, ReplicaRecord, Standing, found, recover,
};
use quorate_engine::replay::Replay;
use quorate_engine::state::outcome::Requester;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::{Boot, ConnId, NodeId, Replica, SessionId, ShardId, Term};
use quorate_protocol::peer::{OpenSession, Principal, Response, Work};
use quorate_protocol::reply::Reply;
use quorate_protocol::wire::Wire;

use super::cluster::{Cluster, RECOVERY_US, REPORT_US, STEP_US};
use crate::check::violation::CheckResult;
use crate::replies::{elements, number};
use crate::workload::redrives::command;

pub(super) const PROPERTY: &str = "old logs open whole after a stop of all nodes";

const TERM: Term = 1;
const BOOT: Boot = Boot(1);

/// The log of the only shard of three nodes, as an old release has written it.
pub(super) struct OldLog {
    level: FeatureLevel,
    replica: Replay,
    conn: ConnId,
    entries: Vec<Entry>,
}

impl OldLog {
    /// Replaces the cluster, and begins its log with the sessions of its nodes.
    pub(super) fn begin(cluster: &mut Cluster, level: FeatureLevel) -> Self {
        cluster.replace_plan(cluster.world.plan.for_catch_up());
        let plan = &cluster.world.plan;
        let replica = Replay::new(ShardId::FIRST, &plan.meta(NodeId(1), 0), ActiveBug::default());
        let mut log =
            Self { level, replica, conn: ConnId::new(NodeId(1), SessionId(0), BOOT, 1), entries: Vec::new() };
        let sessions = Vec::from_iter(cluster.world.nodes.iter().map(|node| {
            let Meta { node, identity, .. } = plan.meta(node.id, 0);
            log.append(Work::OpenSession(OpenSession {
                node,
                identity,
                boot: BOOT,
                level,
                client_address: String::new(),
            }))
        }));
        log.conn.session = SessionId(number(&sessions[0]));
        log
    }

    /// Logs a command that the level has, and returns its reply.
    pub(super) fn ask(&mut self, line: &str) -> Reply {
        let reply = self.append(Work::Op(command(line)));
        assert_eq!(reply.failure(), None, "{line} is valid");
        reply
    }

    fn append(&mut self, work: Work) -> Reply {
        let index = self.entries.len() as u64 + 1;
        let requester = Requester { conn: self.conn, request: index, client: None };
        let mut data = Batch::begin(self.level, index, 0);
        Logged { requester, principal: Principal::Anonymous, work }.put(&mut data);
        Batch::finish(&mut data, 1);
        let entry = Entry { shard: ShardId::FIRST, term: TERM, index, kind: COMMANDS, data: data.into() };
        self.entries.push(entry.clone());
        match self
            .replica
            .apply(entry)
            .into_iter()
            .rfind(|answer| answer.request == index)
            .map(|it| it.response)
        {
            Some(Response::Reply(reply)) => reply,
            _ => Reply::Nil,
        }
    }

    /// Gives the log to two nodes, and a part of it to the third. One node has further entries.
    pub(super) fn store(mut self, cluster: &mut Cluster) {
        let confirmed = self.entries.len();
        (0..cluster.rng.below(5)).for_each(|_| drop(self.ask("INCR unconfirmed")));
        let mut ends = [self.entries.len(), confirmed, cluster.rng.index(confirmed + 1)];
        ends.rotate_left(cluster.any_node());
        let world = &mut cluster.world;
        let voters = Vec::from_iter(world.nodes.iter().map(|node| Replica::new(node.id, 0, 0)));
        let record = ReplicaRecord {
            hard: HardState { term: TERM, vote: voters[0] },
            standing: Standing::Whole,
            conf: Configuration { voters, next: 1, ..Configuration::default() },
            ..ReplicaRecord::default()
        };
        for (at, end) in ends.into_iter().enumerate() {
            let (records, entries) = (vec![(ShardId::FIRST, record.clone())], self.entries[..end].to_vec());
            let batch = Persist { seq: 1, level: self.level, records, entries, ..Persist::default() };
            let (node, mut founding) = (&mut world.nodes[at], Vec::new());
            found(&world.plan.meta(node.id, 0), 0, &mut founding);
            founding.iter().for_each(|io| node.disk.perform(io));
            let (_, mut journal, mut writes) =
                recover(&node.disk.contents(), &world.plan.journal_options()).expect("the directory is new");
            journal.plan(std::slice::from_ref(&batch), &mut writes);
            writes.iter().for_each(|io| node.disk.perform(io));
            world.checks.submitted(0, at, &batch);
            world.checks.durable(at, batch.seq);
        }
        world.upgrades.has_only_old_entries = true;
    }
}

/// Returns as soon as the state has left its old level.
pub(super) fn wait_for_floor(cluster: &mut Cluster) -> CheckResult {
    for _ in 0..2 * RECOVERY_US / STEP_US {
        cluster.run_for(STEP_US)?;
        if cluster.world.checks.states().all(|state| state.level() >= FeatureLevel::FLOOR) {
            return Ok(());
        }
    }
    Err("the level does not rise to the floor".into())
}

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    let level =
        cluster.rng.pick(&Vec::from_iter((FeatureLevel::FIRST.0..FeatureLevel::FLOOR.0).map(FeatureLevel)));
    let mut log = OldLog::begin(cluster, level);
    let texts = Vec::from_iter((0..=cluster.rng.below(40)).map(|_| cluster.random_text()));
    let token = number(&log.ask("LOCK kept OWNER old TTL 3600000"));
    for text in &texts {
        log.ask(&format!("SET {text} {text};PUB jobs {text} ID {text}"));
    }
    log.store(cluster);

    for _ in 0..cluster.rng.below(4) {
        let (uptime_us, at) = (cluster.rng.below(REPORT_US), cluster.any_node());
        cluster.run_for(uptime_us)?;
        cluster.restart(at, REPORT_US);
    }
    wait_for_floor(cluster)?;
    cluster.wait_for_preferred_leaders()?;
    cluster.restart_all(REPORT_US)?;
    cluster.wait_until("all replicas have the newest level", RECOVERY_US, |cluster| {
        (0..cluster.world.nodes.len())
            .all(|at| cluster.world.reports_of(at).all(|it| it.level == FeatureLevel::NEWEST))
    })?;

    texts.iter().try_for_each(|text| cluster.expect(&format!("GET {text}"), &Reply::text(text)))?;
    let jobs = cluster.succeed("FETCH jobs COUNT 100 LEASE 3600000 DETACHED")?;
    let bodies = elements(&jobs).iter().filter_map(|job| elements(job).last().cloned());
    if !bodies.eq(texts.iter().map(Reply::text)) {
        return Err(format!("the jobs of level {level} have become {jobs:?}"));
    }
    cluster.expect(&format!("UNLOCK kept TOKEN {token}"), &Reply::Int(1))
}
