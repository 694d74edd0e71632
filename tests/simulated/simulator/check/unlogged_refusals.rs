//! Check of the LOCKs and FETCHes that get nil without a log entry: at some time between the
//! request and its reply, the committed state gives that reply. `linearizable_keys.rs` covers the
//! writes of keys.

use std::collections::BTreeSet;

use quorate_engine::state::State;
use quorate_engine::state::outcome::Requester;
use quorate_protocol::id::{ConnId, ShardId};
use quorate_protocol::op::Op;
use quorate_protocol::reply::Reply;

use super::violation::CheckResult;
use crate::history::{History, Record};

pub const PROPERTY: &str = "a refusal without a log entry is justified";

#[derive(Default)]
pub struct UnloggedRefusals {
    /// The number of the first operation that was not examined yet.
    next: u64,
    /// The requests that no state has justified so far, and that a later one still may.
    open: Vec<u64>,
    justified: BTreeSet<u64>,
}

fn may_be_refused(record: &Record) -> bool {
    matches!(record.op, Op::Lock(_) | Op::Fetch(_)) && record.op.wait_ms() == 0
}

impl UnloggedRefusals {
    /// Called before the state of a shard changes, and at the end of the run.
    pub fn observe(&mut self, history: &History, (shard, shards): (ShardId, u16), state: &State) {
        self.open.extend((self.next..history.next_id()).filter(|id| may_be_refused(history.get(*id))));
        self.next = history.next_id();
        let stranger = Requester { conn: ConnId::default(), request: 0, client: None };
        self.open.retain(|&id| {
            let record = history.get(id);
            let is_justified = match &record.op {
                op if op.shards(shards).first() != Some(&shard) => return true,
                Op::Lock(op) => state.locks.must_wait(&stranger, op, false),
                Op::Fetch(op) => state.queues.has_nothing_for(op),
                _ => false,
            };
            self.justified.extend(is_justified.then_some(id));
            !is_justified && record.ended == u64::MAX
        });
    }

    pub fn check(&self, history: &History) -> CheckResult {
        let is_unlogged = |record: &&Record| record.places.is_empty() && record.reply() == Some(&Reply::Nil);
        let mut refusals =
            history.records().iter().filter(|record| may_be_refused(record)).filter(is_unlogged);
        refusals.find(|record| !self.justified.contains(&record.id)).map_or(Ok(()), |record| {
            Err(format!("{}, but no committed state of that time gives this reply", record.describe()))
        })
    }
}
