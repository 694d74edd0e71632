//! Applies committed entries and sends the replies. Every logged command passes `Applier::execute`.
//!
//! Invariants:
//! - An entry changes the state in the same way on every replica. Only the output differs.
//! - The leader replies to the connections of all nodes. Every other replica also replies, but only
//!   to the connections of its own node. So a client on such a node gets its reply even if the
//!   leader fails.
//! - A former leader still replies to all nodes for the entries that it has proposed. The next one
//!   may have applied them as a follower, and then a node without a replica would get no reply.
//! - Entries that were in the log when the node started cause no replies. The connections of this
//!   node ended with the restart. Clients of other nodes have got their replies from other
//!   replicas, or learn that the outcome is unknown.
//! - An entry can cause messages to subscribers and lines for the node's log output. Only the
//!   replica that proposed the entry sends them, so none is sent twice.

use bytes::Bytes;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::{Index, LogPos, NodeId, Term};
use quorate_protocol::limits::REPLY_MAX;
use quorate_protocol::peer::{Push, Response, Work};
use quorate_protocol::reply::{Code, Reply};
use smallvec::SmallVec;

use super::applied_state::AppliedState;
use super::leader::Leader;
use super::output::PendingOutput;
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::journal::{CONFIGURATION, Entry};
use crate::state::command_batch::{BatchReader, Logged, offsets_of};
use crate::state::dedup::{Lookup, checked_reply};
use crate::state::outcome::{Audience, Ctx, Outcome, Outcomes, Requester};
use crate::state::work_budget::WorkBudget;

/// The parts of a replica that an entry affects.
pub(super) struct Applier<'a> {
    pub now: u64,
    pub me: NodeId,
    pub bug: ActiveBug,
    /// The last index that was in the log when the node started.
    pub replayed: Index,
    /// The last term in which this replica has led since the node started.
    pub led_term: Option<Term>,
    pub applied: &'a mut AppliedState,
    pub leader: Option<&'a mut Leader>,
    pub output: &'a mut PendingOutput,
}

impl Applier<'_> {
    /// Applies an entry. `batch` has its commands if they are decoded already. `is_unanswered` says
    /// whether a request of this node still needs a reply.
    pub(super) fn apply(
        &mut self,
        entry: Entry,
        batch: Option<BatchReader>,
        is_unanswered: &impl Fn(&Requester) -> bool,
    ) {
        let Entry { shard, index, term, kind, data } = entry;
        assert!(index == self.applied.index + 1, "entries are applied in order and without gaps");
        self.applied.index = index;
        self.applied.term = term;
        if let Some(leader) = &mut self.leader {
            leader.entry_applied(self.now, index);
        }
        if kind == CONFIGURATION {
            return;
        }
        if data.is_empty() {
            // The first entry of a new leader, or of a leader that had lost the link from a node.
            self.output.break_pushes(index);
            return self.applied.state.queues.note_lost_pushes(index);
        }
        let bytes = data.len();
        let stop = |why| -> ! { panic!("entry {index} of shard {} cannot be applied: {why}", shard.0) };
        let mut batch = batch.map_or_else(|| BatchReader::new(data), Ok).unwrap_or_else(|why| stop(why));
        let (time, level) = (batch.stamp, batch.level);
        let level = if self.bug.is(Bug::OldEntriesRaised) { level.max(FeatureLevel::FLOOR) } else { level };
        assert!(time >= self.applied.time_ms, "shard time never decreases along the log");
        self.applied.time_ms = time;
        self.applied.state.begin_entry(level);
        self.applied.state.set_counting(self.is_proposer());
        self.applied.state.locks.collect_changes(self.leader.as_deref().is_some_and(Leader::awaits_locks));
        self.applied
            .state
            .queues
            .job_changes()
            .begin(self.leader.as_deref().is_some_and(Leader::awaits_jobs));
        let ctx = |offset| Ctx { at: LogPos { index, offset }, time, level };
        let mut out = Outcomes::new();
        let mut budget = WorkBudget::of_entry(bytes, batch.remaining);
        out.audience = self.audience(|| None);
        if let Some(logged) = batch.only_command().unwrap_or_else(|why| stop(why)) {
            self.applied.state.count_downtime(&ctx(0), &logged.work);
        }
        self.applied.state.expire(&ctx(0), &mut budget, &mut out);
        if batch.remaining == 0 {
            self.applied.state.expire_newest(&ctx(0), &mut out);
        }
        self.send_outcomes(&mut out);
        // See `Batch::placed` for the offsets.
        let mut next_offset = 1;
        while batch.remaining > 0 {
            let logged = batch.next_command().unwrap_or_else(|why| stop(why));
            let offset = next_offset;
            next_offset += offsets_of(&logged.work);
            let answered = || (!is_unanswered(&logged.requester)).then_some(logged.requester);
            out.audience = self.audience(answered);
            self.apply_command(&ctx(offset), logged, &mut out);
            // This also stores the reply of a client session. All replicas must do so before the
            // next command, because their decision about that command may depend on it.
            self.send_outcomes(&mut out);
            self.applied.state.dedup.end_command();
        }
        if let Some(leader) = &mut self.leader {
            leader.locks_changed(self.applied.state.locks.take_changes());
            leader.jobs_changed(self.applied.state.queues.job_changes().take());
        }
    }

    /// Returns true if this replica leads, and has proposed the present entry in this term.
    fn is_proposer(&self) -> bool {
        self.leader.as_ref().is_some_and(|leader| leader.term() == self.applied.term)
    }

    /// Like `is_proposer`, but the term may have ended.
    fn has_proposed(&self) -> bool {
        self.led_term == Some(self.applied.term)
    }

    fn audience(&self, answered: impl FnOnce() -> Option<Requester>) -> Audience {
        if self.has_proposed() {
            Audience::All
        } else if self.applied.index <= self.replayed {
            Audience::Empty
        } else if self.leader.is_some() {
            Audience::All
        } else {
            Audience::Local { node: self.me, answered: answered() }
        }
    }

    /// Executes a command, and lets the leader release what it has held for it.
    fn apply_command(&mut self, ctx: &Ctx, logged: Logged, out: &mut Outcomes) {
        let (requester, is_proposer) = (logged.requester, self.is_proposer());
        let mut keys = SmallVec::<Bytes, 1>::new();
        if is_proposer {
            for key in logged.work.writes().iter() {
                keys.push(key.clone());
            }
        }
        let writes_all = is_proposer && keys.is_empty() && logged.work.writes_all();
        if let (Some(leader), Some(closed)) = (&mut self.leader, logged.work.ended_conn()) {
            // The leader did this when it accepted the command, but may have processed further GETV
            // FILL requests of the connection since.
            leader.close_reads(self.now, closed, self.applied, self.output);
        }
        if let (Some(leader), Work::Cancel(request)) = (&mut self.leader, &logged.work) {
            leader.cancel_read(request, self.output);
        }
        self.execute(ctx, logged, out);
        let Some(leader) = &mut self.leader else { return };
        if writes_all {
            leader.all_keys_written(self.now);
        }
        if !keys.is_empty() {
            leader.keys_written(self.now, &requester, &keys, self.applied, self.output);
        }
    }

    /// Lets a command take effect, unless it is the retry of one that has.
    fn execute(&mut self, ctx: &Ctx, logged: Logged, out: &mut Outcomes) {
        let Logged { requester, work, .. } = logged;
        let state = &mut self.applied.state;
        match state.dedup.admit(&requester, ctx.level) {
            Lookup::Execute => state.apply(ctx, &requester, work, out),
            Lookup::Answer(stored) => {
                if self.bug.is(Bug::RetryAppliedTwice) {
                    state.apply(ctx, &requester, work.clone(), &mut Outcomes::new());
                }
                if stored.failure().is_none() {
                    state.apply_repeated(&requester, &work);
                }
                self.respond(out.audience, &requester, Response::Reply(checked_reply(stored, &work)));
            }
            Lookup::Waits { displaced } => {
                state.apply_repeated(&requester, &work);
                self.respond(out.audience, &requester, Response::Waits);
                if let Some(to) = displaced.filter(|_| !self.bug.is(Bug::DisplacedAttemptUnanswered)) {
                    let text =
                        "this request has also arrived on another connection; repeat it to get its reply";
                    self.respond(out.audience, &to, Response::Reply(Reply::error(Code::InDoubt, text)));
                }
            }
        }
    }

    fn send_outcomes(&mut self, out: &mut Outcomes) {
        let (is_proposer, audience) = (self.is_proposer(), out.audience);
        for outcome in out.drain(..) {
            match outcome {
                Outcome::Reply { to, reply } => {
                    let to = self.applied.state.dedup.settle(to, &reply);
                    self.respond(audience, &to, Response::Reply(reply));
                }
                Outcome::Waits { to } => self.respond(audience, &to, Response::Waits),
                Outcome::Push { to, push } => {
                    // A client must learn that it has lost a lock or a job even if the leader
                    // fails. So the replica on the node of the client sends this message too.
                    let is_repeatable = matches!(push, Push::Lost(_) | Push::Removed(_));
                    let is_local = to.node == self.me && self.applied.index > self.replayed;
                    if self.has_proposed() || (is_repeatable && is_local) {
                        self.output.push(to, push);
                    }
                }
                Outcome::Delivered { .. } | Outcome::InDoubt { .. } if !self.has_proposed() => {}
                Outcome::Delivered { to, seq, push } => self.output.push_numbered(to, seq, push),
                Outcome::InDoubt { to, seq, job } => self.output.push_in_doubt(to, seq, job),
                Outcome::Expired(key) => {
                    if is_proposer && let Some(leader) = &mut self.leader {
                        leader.key_expired(self.now, key, self.applied, self.bug);
                    }
                }
                Outcome::Notice(line) => {
                    if is_proposer {
                        self.output.notice(line);
                    }
                }
            }
        }
    }

    fn respond(&mut self, audience: Audience, to: &Requester, response: Response) {
        let grant = self.leader.as_mut().and_then(|leader| leader.take_grant(to));
        if audience.includes(to) {
            self.output.answer(to, sendable(response), grant);
        }
    }
}

/// Replaces a reply that no frame can carry. A stored log from before
/// `LevelChange::TransactionForecast` can have a transaction with such a reply.
fn sendable(response: Response) -> Response {
    match response {
        Response::Reply(reply) if reply.encoded_len() > REPLY_MAX => {
            let text = "the command took effect, but its reply is too long; do not repeat it, read the data";
            Response::Reply(Reply::error(Code::InDoubt, text))
        }
        other => other,
    }
}
