//! Takes a shard to the limits at which it drops scripts, reasons, events, replies and sessions.
//!
//! A simulated cluster would need minutes for so much data. So these commands go straight to a
//! `LogReplay`, under the check of deletions.

use std::collections::BTreeSet;

use quorate_engine::command_batch::{Batch, Logged};
use quorate_engine::journal::Meta;
use quorate_engine::state::outcome::Requester;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::{ClientId, ClientSeq, ConnId, Index, NodeId, SessionId, ShardId};
use quorate_protocol::limits::{
    CLIENT_LEASE, CLIENTS_MAX, REASON_BYTES_MAX, REASONS_BYTES_MAX, SCRIPT_BYTES_MAX, SCRIPTS_BYTES_MAX,
    SHARDS_MAX, STORED_REPLIES_MAX, VALUE_MAX,
};
use quorate_protocol::op::{Op, SaveScript};
use quorate_protocol::peer::{HistorySize, OpenSession, Principal, Work};
use quorate_protocol::reply::Reply;
use quorate_protocol::wire::Wire;

use crate::check::deletions::{Deletions, PROPERTY, Path};
use crate::check::violation::CheckResult;
use crate::log_replay::LogReplay;
use crate::replies::number;
use crate::run_plan::Plan;
use crate::workload::redrives::command;

struct Shard<'a> {
    replay: LogReplay,
    /// `None` while thousands of sessions open, because the check would list them all each time.
    check: Option<Deletions>,
    taken: &'a mut BTreeSet<Path>,
    conn: ConnId,
    index: Index,
    level: FeatureLevel,
    time_ms: u64,
    /// The property that a failed check has named.
    property: &'static str,
}

/// Adds the paths that the floods have taken to `taken`. Returns a property with its result.
pub(crate) fn run(plan: &Plan, taken: &mut BTreeSet<Path>) -> (&'static str, CheckResult) {
    let meta @ Meta { node, identity, boot, .. } = Meta { shards: SHARDS_MAX, ..plan.meta(NodeId(1), 0) };
    let (replay, check) =
        (LogReplay::new(ShardId(1), &meta, plan.active_bug), Some(Deletions::new(SHARDS_MAX)));
    let mut shard = Shard {
        replay,
        check,
        taken,
        conn: ConnId::default(),
        index: 0,
        level: FeatureLevel(8),
        time_ms: 0,
        property: PROPERTY,
    };
    let open =
        OpenSession { node, identity, boot, level: FeatureLevel::NEWEST, client_address: String::new() };
    let result = flood(&mut shard, open);
    (shard.property, result)
}

fn flood(shard: &mut Shard<'_>, open: OpenSession) -> CheckResult {
    let OpenSession { node, boot, .. } = open;
    shard.conn = ConnId::new(node, SessionId(shard.apply(Work::OpenSession(open), None)?), boot, 1);
    shard.ask("SET kept v;PUB kept m;LOCK kept OWNER kept TTL 3600000")?;
    shard.drop_events()?;
    shard.level = FeatureLevel::NEWEST;
    shard.flood_scripts()?;
    shard.flood_reasons()?;
    shard.remove_family()?;
    shard.remove_dead_child()?;
    shard.forget_names()?;
    shard.fail_named_job()?;
    shard.flood_replies()?;
    shard.ask("FLUSHALL")?;
    shard.ask("SET kept v")?;
    shard.apply(Work::Op(Op::DeleteScripts), None)?;
    shard.flood_sessions()
}

impl Shard<'_> {
    /// Applies an entry with one command, and returns the reply if it is a number.
    fn apply(&mut self, work: Work, client: Option<ClientSeq>) -> Result<u64, String> {
        self.index += 1;
        let requester = Requester { conn: self.conn, request: self.index, client };
        let mut entry = Batch::begin(self.level, self.time_ms, 0);
        Logged { requester, principal: Principal::Anonymous, work }.put(&mut entry);
        Batch::finish(&mut entry, 1);
        let (mut result, mut reply) = (Ok(()), Reply::Nil);
        self.replay.apply(self.index, &entry.into(), |mut step| {
            if let Some(check) = self.check.as_mut().filter(|_| result.is_ok()) {
                result = check.check(&step, self.taken).map_err(|(property, why)| {
                    self.property = property;
                    why
                });
            }
            reply = step.replies.remove(&step.ctx.at).unwrap_or(Reply::Nil);
        });
        assert_eq!(reply.failure(), None, "the commands of a flood are valid");
        result.map(|()| number(&reply))
    }

    fn ask(&mut self, line: &str) -> Result<u64, String> {
        self.apply(Work::Op(command(line)), None)
    }

    fn flood_scripts(&mut self) -> CheckResult {
        (0..SCRIPTS_BYTES_MAX / SCRIPT_BYTES_MAX + 2).try_for_each(|n| {
            let script =
                SaveScript { sha: format!("{n:040}").into(), text: vec![b' '; SCRIPT_BYTES_MAX].into() };
            self.apply(Work::Op(Op::SaveScript(script)), None).map(drop)
        })
    }

    fn flood_reasons(&mut self) -> CheckResult {
        let reason = "r".repeat(REASON_BYTES_MAX);
        for _ in 0..REASONS_BYTES_MAX / usize::from(SHARDS_MAX) / REASON_BYTES_MAX + 2 {
            let id = self.ask("PUB failing m")?;
            self.ask("FETCH failing")?;
            self.ask(&format!("NACK failing {id} DELAY 3600000 REASON {reason}"))?;
        }
        Ok(())
    }

    /// A job fails, makes progress with a child, and is removed with it.
    fn remove_family(&mut self) -> CheckResult {
        let id = self.ask("PUB family m")?;
        self.ask("FETCH family")?;
        self.ask(&format!("NACK family {id} DELAY 0 REASON failed"))?;
        self.ask("FETCH family")?;
        self.ask(&format!("PUB family c PARENT family {id}@2 child"))?;
        self.ask(&format!("NACK family {id} DELAY 1000"))?;
        self.ask(&format!("QREMOVE family {id} CHILDREN")).map(drop)
    }

    fn remove_dead_child(&mut self) -> CheckResult {
        let id = self.ask("PUB family m")?;
        self.ask("FETCH family")?;
        let child = self.ask(&format!("PUB family c PARENT family {id}@1 child"))?;
        self.ask("FETCH family")?;
        self.ask(&format!("NACK family {child} DEAD"))?;
        self.ask(&format!("QREMOVE family {id} DEADCHILDREN")).map(drop)
    }

    fn forget_names(&mut self) -> CheckResult {
        self.ask("PUB old m ID unused;PUB old m NAME live;PUB older m ID unused")?;
        self.ask("QFORGET old OLDER 0").map(drop)
    }

    fn fail_named_job(&mut self) -> CheckResult {
        self.ask("QSET named DEDUP 1")?;
        let id = self.ask("PUB named m NAME n")?;
        self.ask("FETCH named")?;
        self.ask(&format!("NACK named {id} DEAD")).map(drop)
    }

    /// Exceeds the limit of a history, does what the leader of a full node proposes at level 8, and
    /// lets the rest age.
    fn drop_events(&mut self) -> CheckResult {
        self.ask("QSET recorded HISTORY 3 1000")?;
        for _ in 0..5 {
            let id = self.ask("PUB recorded m")?;
            self.ask(&format!("QREMOVE recorded {id}"))?;
        }
        let kept = HistorySize {
            memory_bytes: self.replay.state().history_size().memory_bytes - 1,
            disk_bytes: u64::MAX,
        };
        self.apply(Work::DropEvents(kept), None)?;
        self.time_ms += 2000;
        let id = self.ask("PUB recorded m")?;
        self.ask(&format!("QREMOVE recorded {id}"))?;
        self.ask("QSET recorded HISTORY OFF").map(drop)
    }

    fn flood_replies(&mut self) -> CheckResult {
        self.ask(&format!("SETRANGE large {} x", VALUE_MAX - 1))?;
        let mut clients = Vec::new();
        for _ in 0..=STORED_REPLIES_MAX / VALUE_MAX {
            let client = ClientId(self.apply(Work::OpenClient, None)?);
            for (seq, lowest, line) in
                [(1, 1, "DEL absent"), (2, 1, "GETEX large PERSIST"), (3, 2, "DEL absent")]
            {
                self.apply(Work::Op(command(line)), Some(ClientSeq { client, seq, lowest }))?;
            }
            clients.push(client);
        }
        self.apply(Work::CloseClient(clients[0]), None).map(drop)
    }

    /// The sessions of `flood_replies` are the oldest. Some make room, and others time out.
    fn flood_sessions(&mut self) -> CheckResult {
        self.time_ms += CLIENT_LEASE / 2;
        let check = self.check.take();
        for _ in STORED_REPLIES_MAX / VALUE_MAX..CLIENTS_MAX {
            self.apply(Work::OpenClient, None)?;
        }
        self.check = check;
        self.apply(Work::OpenClient, None)?;
        self.time_ms += CLIENT_LEASE / 2 + 1;
        self.apply(Work::OpenClient, None).map(drop)
    }
}
