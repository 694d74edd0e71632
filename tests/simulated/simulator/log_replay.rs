//! A further replica of a shard, which applies the committed log in single steps for the checks.
//!
//! It shows what no client can know: the reply that a fault has lost, and the state between two
//! commands. Its digest must equal that of the real replicas after each entry, so it stands for
//! them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_engine::command_batch::{Batch, Logged};
use quorate_engine::deliberate_bugs::{ActiveBug, Bug};
use quorate_engine::journal::Meta;
use quorate_engine::state::State;
use quorate_engine::state::dedup::Lookup;
use quorate_engine::state::inventory::content_hash;
use quorate_engine::state::outcome::{Ctx, Outcome, Outcomes, Push, Requester};
use quorate_engine::state::table_id::TableId;
use quorate_engine::state::work_budget::WorkBudget;
use quorate_protocol::id::{ClientId, Index, LogPos, ShardId};
use quorate_protocol::op::Op;
use quorate_protocol::peer::Work;
use quorate_protocol::reply::Reply;

use crate::history::message_of;
use crate::replies::elements;

/// One command, or the work with which an entry begins.
pub struct Step<'a> {
    pub ctx: Ctx,
    pub command: Option<&'a Logged>,
    /// False if there is no command, or if it only repeats a request of a client session.
    pub is_executed: bool,
    /// The replies of this step, by the positions of their commands.
    pub replies: BTreeMap<LogPos, Reply>,
    /// The state after the step.
    pub state: &'a State,
}

impl Step<'_> {
    /// The time by which leases, sessions and the IDs of publishers end.
    #[must_use]
    pub fn lease_time(&self) -> u64 {
        self.state.downtime().lease_time(self.ctx.time)
    }
}

/// Identifies a request, also after its client session has moved to another connection.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum RequestId {
    OfSession(ClientId, u64),
    OfConnection(Requester),
}

impl From<Requester> for RequestId {
    fn from(requester: Requester) -> Self {
        requester.client.map_or(Self::OfConnection(requester), |of| Self::OfSession(of.client, of.seq))
    }
}

pub struct LogReplay {
    state: State,
    bug: ActiveBug,
    unanswered: BTreeMap<RequestId, LogPos>,
    /// The number of deliveries, by the `content_hash` of their body.
    deliveries: BTreeMap<u64, u32>,
    /// The keys that have existed after a transaction with SETRANGE. Such a key can expire with the
    /// next entry, before a check sees the state.
    results: BTreeSet<Bytes>,
}

impl LogReplay {
    #[must_use]
    pub fn new(shard: ShardId, meta: &Meta, bug: ActiveBug) -> Self {
        let mut state = State::new(shard, meta);
        state.set_bug(bug);
        Self {
            state,
            bug,
            unanswered: BTreeMap::new(),
            deliveries: BTreeMap::new(),
            results: BTreeSet::new(),
        }
    }

    #[must_use]
    pub fn state(&self) -> &State {
        &self.state
    }

    pub fn row_count(&mut self, table: TableId) -> usize {
        self.state.row_count(table)
    }

    /// Returns how often FETCH and SUB without FULL have delivered a body with this `content_hash`.
    #[must_use]
    pub fn deliveries(&self, content: u64) -> u32 {
        self.deliveries.get(&content).copied().unwrap_or(0)
    }

    /// Returns true if a transaction has stored a key with this ending, by SETRANGE.
    #[must_use]
    pub fn has_stored(&self, ending: &[u8]) -> bool {
        self.results.iter().any(|key| key.ends_with(ending))
    }

    fn note_results(&mut self, ctx: &Ctx, work: &Work) {
        let Work::Op(Op::Multi(multi)) = work else { return };
        for op in &multi.commands.0 {
            if let Op::SetRange(range) = op
                && self.state.keys.version_and_deadline(&range.key, ctx.time).0 > 0
            {
                self.results.insert(range.key.clone());
            }
        }
    }

    /// Applies an entry with commands, or the empty entry of a new leader.
    pub fn apply(&mut self, index: Index, data: &Bytes, mut visit: impl FnMut(Step<'_>)) {
        if data.is_empty() {
            return self.state.queues.note_lost_pushes(index);
        }
        let batch = Batch::read(data.clone()).expect("a replica has applied the entry");
        let (time, level, mut out) = (batch.stamp, batch.level, Outcomes::new());
        let ctx = |offset| Ctx { at: LogPos { index, offset }, time, level };
        self.state.begin_entry(level);
        if let [only] = &batch.commands[..] {
            self.state.count_downtime(&ctx(0), &only.work);
        }
        self.state.expire(&ctx(0), &mut WorkBudget::of_entry(data.len(), batch.commands.len()), &mut out);
        if batch.commands.is_empty() {
            self.state.expire_newest(&ctx(0), &mut out);
        }
        let replies = self.settle(&mut out);
        visit(Step { ctx: ctx(0), command: None, is_executed: false, replies, state: &self.state });
        for (offset, logged) in batch.placed() {
            let is_executed = self.execute(&ctx(offset), &logged, &mut out);
            let replies = self.settle(&mut out);
            visit(Step {
                ctx: ctx(offset),
                command: Some(&logged),
                is_executed,
                replies,
                state: &self.state,
            });
        }
    }

    /// Returns `Step::is_executed`.
    fn execute(&mut self, ctx: &Ctx, Logged { requester, work, .. }: &Logged, out: &mut Outcomes) -> bool {
        let lookup = self.state.dedup.admit(requester, ctx.level);
        if self.bug.0 == Some(Bug::RetryAppliedTwice) && matches!(lookup, Lookup::Answer(_)) {
            self.state.apply(ctx, requester, work.clone(), &mut Outcomes::new());
        }
        let is_executed = lookup == Lookup::Execute;
        if is_executed {
            self.unanswered.insert((*requester).into(), ctx.at);
            self.state.apply(ctx, requester, work.clone(), out);
            self.note_results(ctx, work);
        } else if !matches!(lookup, Lookup::Answer(Reply::Error(_))) {
            self.state.apply_repeated(requester, work);
        }
        is_executed
    }

    fn count_deliveries(&mut self, outcome: &Outcome) {
        let mut count = |body: &Bytes| *self.deliveries.entry(content_hash(body, None)).or_default() += 1;
        match outcome {
            Outcome::Delivered { push: Push::Message(delivery), .. } => count(&delivery.body),
            Outcome::Reply { reply, .. } => {
                for (_, _, body) in elements(reply).iter().filter_map(message_of) {
                    count(&body);
                }
            }
            _ => {}
        }
    }

    fn settle(&mut self, out: &mut Outcomes) -> BTreeMap<LogPos, Reply> {
        let replies = out.drain(..).filter_map(|outcome| {
            self.count_deliveries(&outcome);
            let Outcome::Reply { to, reply } = outcome else { return None };
            self.state.dedup.settle(to, &reply);
            Some((self.unanswered.remove(&to.into())?, reply))
        });
        let replies = replies.collect();
        self.state.dedup.end_command();
        replies
    }
}
