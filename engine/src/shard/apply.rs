//! Applies committed entries and sends the replies.
//!
//! Invariant: an entry changes the state in the same way on every replica. Only the output differs:
//! it depends on whether this replica leads, and on which node the client is connected to.

use quorate_protocol::cache::Grant;
use quorate_protocol::id::{ConnId, LogPos};
use quorate_protocol::peer::{Answer, Push, Response};
use quorate_protocol::reply::Reply;

use super::{Shard, ShardOutput};
use crate::deliberate_bugs::Bug;
use crate::journal::{CONFIGURATION, Entry};
use crate::state::command_batch::{BatchReader, Logged, offsets_of};
use crate::state::dedup::Lookup;
use crate::state::outcome::{Audience, Ctx, Outcome, Outcomes, Requester};
use crate::state::work_budget::WorkBudget;

impl Shard {
    /// Applies an entry. `is_unanswered` says whether a request of this node still needs a reply.
    pub(super) fn apply(&mut self, now: u64, entry: Entry, is_unanswered: &impl Fn(&Requester) -> bool) {
        if self.is_state_dropped {
            self.misses_state = true;
            return;
        }
        assert!(entry.index == self.applied + 1, "entries are applied in order and without gaps");
        (self.applied, self.applied_term) = (entry.index, entry.term);
        self.proposals.applied(now, entry.index);
        if entry.kind == CONFIGURATION {
            return;
        }
        if entry.data.is_empty() {
            // The first entry of a new leader, or of a leader that had lost the link from a node.
            return self.state.queues.note_lost_pushes(entry.index);
        }
        let bytes = entry.data.len();
        let shard = self.id.0;
        let stop = |why| -> ! { panic!("entry {} of shard {shard} cannot be applied: {why}", entry.index) };
        let mut batch = BatchReader::new(entry.data).unwrap_or_else(|why| stop(why));
        assert!(batch.stamp >= self.time, "shard time never decreases along the log");
        let earlier_time = core::mem::replace(&mut self.time, batch.stamp);
        self.state.begin_entry(batch.level);
        let own = self.clock.is_some() && entry.term == self.term;
        let mut out = Outcomes::new();
        let (time, level) = (batch.stamp, batch.level);
        let ctx = |offset| Ctx { at: LogPos { index: entry.index, offset }, time, level };
        let mut budget = WorkBudget::of_entry(bytes, batch.remaining);
        self.state.queues.audience = self.audience(own, || None);
        self.state.expire(&ctx(0), &mut budget, &mut out);
        self.send_outcomes(now, &mut out, own);
        // See `Batch::placed` for the offsets.
        let mut next_offset = 1;
        while batch.remaining > 0 {
            let logged = batch.next_command().unwrap_or_else(|why| stop(why));
            let offset = next_offset;
            next_offset += offsets_of(&logged.work);
            let writes = own.then(|| logged.work.writes().into_owned()).filter(|keys| !keys.is_empty());
            let asker = logged.asker;
            self.state.queues.audience = self.audience(own, || (!is_unanswered(&asker)).then_some(asker));
            if let Some(gone) = logged.work.ended_conn() {
                // When this leader accepted the report that the connection has closed, it removed
                // the connection's GETV FILL requests. Since then, it may have processed further
                // ones, which are removed here.
                self.close_fills(now, (gone.node, gone.counter));
            }
            let all = own && logged.work.writes_all();
            self.apply_one(&ctx(offset), logged, &mut out);
            if all {
                self.open_all(now);
            }
            if let Some(keys) = writes {
                self.open_keys(now, &asker, &keys);
                self.filled(&keys);
            }
            // This also stores the reply of a client session. All replicas must do so before the
            // next command, because their decision about that command may depend on it.
            self.send_outcomes(now, &mut out, own);
        }
        self.record_checkpoint(earlier_time);
    }

    /// `own` is true if this replica leads and has proposed the entry itself.
    fn audience(&self, own: bool, answered: impl FnOnce() -> Option<Requester>) -> Audience {
        if !own && self.applied <= self.replayed {
            Audience::Empty
        } else if self.clock.is_some() {
            Audience::All
        } else {
            Audience::Local { node: self.me, answered: answered() }
        }
    }

    fn apply_one(&mut self, ctx: &Ctx, logged: Logged, out: &mut Outcomes) {
        let Logged { asker, work, .. } = logged;
        let admission = self.state.dedup.admit(&asker);
        match admission {
            _ if self.config.bug.is(Bug::RetryAppliedTwice) => self.state.apply(ctx, &asker, work, out),
            Lookup::Execute => self.state.apply(ctx, &asker, work, out),
            // The request took effect earlier. Its stored reply is sent again.
            Lookup::Answer(reply) => {
                if reply.failure().is_none() {
                    self.state.apply_repeated(&asker, &work);
                }
                self.send_reply(asker, reply);
            }
            Lookup::Waits => {
                self.state.apply_repeated(&asker, &work);
                self.send_response(asker, Response::Waits);
            }
        }
    }

    /// Delivers the results of an applied log entry: replies, messages to subscribers, and lines
    /// for the log file of the server. All replicas apply the entry, but only the leader that
    /// proposed it (`own`) sends the messages and writes the lines. Otherwise each replica would do
    /// so.
    fn send_outcomes(&mut self, now: u64, out: &mut Outcomes, own: bool) {
        for outcome in out.drain(..) {
            match outcome {
                Outcome::Reply { to, reply } => {
                    let to = self.state.dedup.settle(to, &reply);
                    self.send_reply(to, reply);
                }
                Outcome::Waits { to } => self.send_response(to, Response::Waits),
                Outcome::Push { to, push } => {
                    // A message of a subscription must not be sent twice. But a client must learn
                    // that it has lost a lock even if the leader fails. So the replica on the node
                    // of the client sends this message too.
                    let is_repeatable = matches!(push, Push::Lost(_));
                    if own || is_repeatable && to.node == self.me && self.applied > self.replayed {
                        self.outputs.push(ShardOutput::Push(to, push));
                    }
                }
                Outcome::Expired(key) => {
                    if own {
                        self.notify_expired(now, &[key]);
                    }
                }
                Outcome::Notice(line) => {
                    if own {
                        self.outputs.push(ShardOutput::Notice(line));
                    }
                }
            }
        }
    }

    fn send_reply(&mut self, to: Requester, reply: Reply) {
        self.send_response(to, Response::Reply(reply));
    }

    fn send_response(&mut self, to: Requester, response: Response) {
        let grant = self.grant_written(&to);
        if self.state.queues.audience.includes(&to) {
            self.tell_answer(&to, response, grant);
        }
    }

    pub(super) fn tell_answer(&mut self, to: &Requester, response: Response, grant: Option<Grant>) {
        let Requester { conn, request, .. } = *to;
        self.outputs.push(ShardOutput::Answer(Answer {
            conn,
            request,
            shard: self.id,
            sending: 0,
            response,
            grant,
        }));
    }

    pub(super) fn reject(&mut self, conn: ConnId, request: u64, sending: u32, response: Response) {
        self.outputs.push(ShardOutput::Answer(Answer {
            conn,
            request,
            shard: self.id,
            sending,
            response,
            grant: None,
        }));
    }
}
