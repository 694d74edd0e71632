//! Stores the replies to the requests of client sessions, so that a retried request takes effect
//! only once.
//!
//! A client numbers the requests of its session. Each request also contains the lowest number whose
//! reply the client has not received yet (`lowest`). So the shard can delete the replies with lower
//! numbers.
//!
//! Invariant: the shard stores every reply until the client has confirmed it in this way. (If the
//! replies of all sessions exceed `STORED_REPLIES_MAX`, it stores an error in place of a long one.)
//! A retry of a request whose reply was confirmed gets the error `-INDOUBT`, and so does a request
//! of an unknown session. The shard does not execute such a request, because it may have taken
//! effect before.
//!
//! Subtlety: a request that waits for a lock or a message (LOCK WAIT, FETCH BLOCK) is stored
//! without a reply. If the client retries it meanwhile, even on another connection, then the reply
//! goes to the connection of the latest retry. The attempts can arrive in the wrong order, so the
//! client may be waiting on the connection that loses the reply. This one gets `-INDOUBT`.
//!
//! Source: Ongaro, "Consensus: Bridging Theory and Practice", 2014, §6.3.

use alloc::vec::Vec;
use bytes::Bytes;
use quorate_protocol::feature_level::{FeatureLevel, LevelChange};
use quorate_protocol::id::{ClientId, ClientSeq};
use quorate_protocol::limits::{CLIENT_ALLOWANCE, CLIENT_WINDOW, REPLY_MAX, STORED_REPLIES_MAX};
use quorate_protocol::op::Op;
use quorate_protocol::peer::Work;
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::wire::Malformed;

use crate::collections::deferred_drop::DeferredDrop;
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::state::activity::{ActivityCounter, DropCause};
use crate::state::inventory::{Item, Listed};
use crate::state::ordered_table::{Table, take_copied_row};
use crate::state::outcome::Requester;
use crate::state::request_rings::{Executed, RequestRings, size_of_reply};
use crate::state::table_id::TableId;
use crate::state::tables::{Part, Tables, tables};

/// Replies up to this length are stored even if `STORED_REPLIES_MAX` is reached.
const SHORT_REPLY_BYTES: usize = 128;

/// What the shard must do with a request of a client session.
#[derive(Debug, PartialEq, Eq)]
pub enum Lookup {
    /// The request is new: execute it.
    Execute,
    /// The request was executed earlier, or is refused: send this reply.
    Answer(Reply),
    /// The request was received before and still waits, for example for a lock. The reply will go
    /// to the connection of the latest retry. `displaced` is the attempt on another connection
    /// that would have got it.
    Waits { displaced: Option<Requester> },
}

tables! {
    /// The requests and replies of all client sessions.
    pub struct Dedup {
        replicated {
            /// For each open client session: the lowest request number whose reply the client has
            /// not confirmed. The replies with lower numbers are deleted.
            clients: Table<ClientId, u64> = Table::new(TableId::ConfirmedReplies),
            executed: RequestRings,
        }
        local {
            /// The request that is being executed. Most get their reply at once, so its row is
            /// inserted and hashed only in `settle` or `end_command`.
            started: Option<Requester>,
            pub(super) activity: ActivityCounter,
            pub(super) bug: ActiveBug,
        }
    }
}

impl Dedup {
    /// Moves all data to `deferred`, which frees the memory in slices. Freeing it at once
    /// would block the engine.
    pub fn discard(mut self, deferred: &mut DeferredDrop) {
        self.discard_tables(deferred);
    }

    /// Returns true if the client session is open.
    #[must_use]
    pub fn has_session(&self, client: ClientId) -> bool {
        self.clients.contains(&client)
    }

    /// Returns true if the shard has received this request before. Then it is a retry.
    #[must_use]
    pub fn is_retry(&self, seq: &ClientSeq) -> bool {
        self.executed.get(seq.client, seq.seq).is_some()
    }

    /// Returns true if the shard would execute this request.
    pub(crate) fn is_new(&self, seq: &ClientSeq) -> bool {
        self.clients.get(&seq.client).is_some_and(|known| seq.seq >= *known) && !self.is_retry(seq)
    }

    /// Returns the row of a request, unless the client has repeated it since this attempt.
    pub(super) fn latest_attempt(&self, requester: &Requester) -> Option<&Executed> {
        let ClientSeq { client, seq, .. } = requester.client?;
        self.executed.get(client, seq).filter(|row| row.requester.is_same_attempt(requester))
    }

    /// Notes that another attempt has got the stored reply, so that the first one can no longer be
    /// withdrawn. The row changes only once, because each change hashes the whole reply.
    pub(super) fn note_repetition(&mut self, requester: &Requester) {
        let Some(ClientSeq { client, seq, .. }) = requester.client else { return };
        let is_first =
            |row: &Executed| row.requester.request > 0 && !row.requester.is_same_attempt(requester);
        if self.executed.get(client, seq).is_some_and(is_first) && !self.bug.is(Bug::RepeatedWaitWithdrawn) {
            self.executed.change(client, seq, |row| row.requester.request = 0);
        }
    }

    /// Removes a request whose effect was taken back.
    pub(super) fn forget(&mut self, ClientSeq { client, seq, .. }: ClientSeq) {
        self.executed.remove(client, seq..=seq);
    }

    /// The number of requests that are stored for a client session: at most `CLIENT_WINDOW`.
    pub(super) fn request_count(&self, client: ClientId) -> usize {
        self.executed.count_of(client)
    }

    /// Adds a new client session.
    pub fn add_session(&mut self, client: ClientId) {
        if !self.has_session(client) {
            self.clients.insert(client, 1);
        }
    }

    /// Removes a client session that has ended, and its stored replies.
    pub fn remove_session(&mut self, client: ClientId, level: FeatureLevel) {
        self.end_command();
        if let Some(lowest) = self.clients.remove(&client) {
            let last = if level.has(LevelChange::LastSequenceRemoved) { u64::MAX } else { u64::MAX - 1 };
            self.executed.remove(client, lowest..=last);
            self.executed.close(client);
        }
    }

    /// Decides what to do with a request. After its outcomes, `end_command` must be called.
    pub fn admit(&mut self, requester: &Requester, level: FeatureLevel) -> Lookup {
        debug_assert!(self.started.is_none(), "the last command has ended");
        let Some(ClientSeq { client, seq, lowest }) = requester.client else { return Lookup::Execute };
        let Some(mut known) = self.clients.get(&client).copied() else {
            return in_doubt("this client session is not known here, or has ended; open a new one");
        };
        if seq < known.max(1) {
            return in_doubt(
                "the client session has confirmed the reply to this request; its outcome is no longer stored",
            );
        }
        if lowest > known && lowest <= seq {
            let end = if self.bug.is(Bug::UnconfirmedRepliesDeleted) { seq } else { lowest };
            self.executed.remove(client, known..=end - 1);
            self.clients.insert(client, lowest);
            known = lowest;
        }
        match self.executed.get(client, seq) {
            None => return self.start(client, seq - known, requester),
            // A change would hash the whole reply again.
            Some(Executed { reply: Some(reply), .. }) if level.has(LevelChange::RetryChangesNoRow) => {
                return Lookup::Answer(reply.clone());
            }
            Some(_) => {}
        }
        let executed = self.executed.change(client, seq, |row| {
            (core::mem::replace(&mut row.requester, *requester), row.reply.clone())
        });
        let (earlier, reply) = executed.expect("the row was just seen");
        let is_other = (earlier.conn.node, earlier.conn.conn_number)
            != (requester.conn.node, requester.conn.conn_number);
        reply.map_or(Lookup::Waits { displaced: is_other.then_some(earlier) }, Lookup::Answer)
    }

    /// `unconfirmed` is the number of earlier requests whose replies the client has not confirmed.
    fn start(&mut self, client: ClientId, unconfirmed: u64, requester: &Requester) -> Lookup {
        if unconfirmed >= CLIENT_WINDOW || self.executed.reply_bytes_of(client) > REPLY_MAX {
            return Lookup::Answer(Reply::error(
                Code::Err,
                "too many replies of this client session are stored; confirm received replies in `lowest`",
            ));
        }
        self.started = Some(*requester);
        Lookup::Execute
    }

    /// Notes a new request that has got no reply, so that a retry of it will be detected.
    pub fn end_command(&mut self) {
        if let Some(requester @ Requester { client: Some(ClientSeq { client, seq, .. }), .. }) = self.started
        {
            self.started = None;
            self.executed.insert(client, seq, Executed { requester, reply: None });
        }
    }

    /// Stores the reply to a request, so that a retry gets the same reply. If the replies of all
    /// sessions need too much memory, stores an error instead of a long reply. Returns the sender
    /// of the latest retry, to which the reply must go now.
    pub fn settle(&mut self, requester: Requester, reply: &Reply) -> Requester {
        let Some(ClientSeq { client, seq, .. }) = requester.client else { return requester };
        let size = size_of_reply(reply);
        let is_full = self.executed.reply_bytes() + size > STORED_REPLIES_MAX;
        let stored = if size > SHORT_REPLY_BYTES && (is_full || self.bug.is(Bug::LongRepliesDropped)) {
            self.activity.count_drop(DropCause::ReplyLimit);
            let text = "the command took effect, but the shard had no memory to store its reply; do not repeat it, \
                        read the data";
            Reply::error(Code::InDoubt, text)
        } else {
            reply.clone()
        };
        let is_same =
            |started: &mut Requester| started.client.is_some_and(|it| (it.client, it.seq) == (client, seq));
        if let Some(requester) = self.started.take_if(is_same) {
            self.executed.insert(client, seq, Executed { requester, reply: Some(stored) });
            return requester;
        }
        let newest = self.executed.change(client, seq, |row| {
            row.reply = Some(stored);
            row.requester
        });
        newest.unwrap_or(requester)
    }
}

impl Part for Dedup {
    fn list_items(&self, items: &mut Vec<Listed>) {
        for (client, seq, row) in self.executed.iter() {
            items.extend(
                row.reply
                    .as_ref()
                    .map(|reply| Item::Reply { client, seq, bytes: reply.encoded_len() }.lasting()),
            );
        }
    }

    fn load_row(&mut self, table: TableId, input: &mut Bytes) -> Result<(), Malformed> {
        if table != TableId::ExecutedRequests {
            return self.load_unindexed(table, input);
        }
        let ((client, seq), row) = take_copied_row(input)?;
        // Before `LevelChange::LastSequenceRemoved`, a reply can outlast its session.
        if self.bug.is(Bug::OrphanedReplyRefused) && !self.has_session(client) {
            return Err(Malformed("a reply without a session"));
        }
        self.executed.insert(client, seq, row);
        Ok(())
    }
}

/// Replaces a stored reply by an error if it cannot belong to this request: the client has used the
/// sequence number for another one.
pub(crate) fn checked_reply(stored: Reply, work: &Work) -> Reply {
    let text = "this sequence number belongs to another request of the client session; use a new one";
    if can_answer(&stored, work) { stored } else { Reply::error(Code::Err, text) }
}

fn can_answer(stored: &Reply, work: &Work) -> bool {
    match (work, stored) {
        (_, Reply::Nil | Reply::Error(_)) => true,
        (Work::Op(Op::Multi(multi)), Reply::Array(replies)) => {
            replies.len() == multi.commands.0.len()
                && replies.iter().zip(&multi.commands.0).all(|(reply, op)| has_expected_size(reply, op))
        }
        (Work::Op(Op::Multi(_)), _) => false,
        (Work::Op(op), reply) => has_expected_size(reply, op),
        _ => true,
    }
}

/// The client's node reserves memory only for the replies that may be large.
fn has_expected_size(reply: &Reply, op: &Op) -> bool {
    op.may_have_large_reply() || reply.weight() <= CLIENT_ALLOWANCE
}

fn in_doubt(text: &str) -> Lookup {
    Lookup::Answer(Reply::error(Code::InDoubt, text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_protocol::id::ConnId;

    fn request(seq: u64, lowest: u64, request: u64) -> Requester {
        let client = Some(ClientSeq { client: ClientId(5), seq, lowest });
        Requester { conn: ConnId::default(), request, client }
    }

    #[test]
    fn a_request_takes_effect_once() {
        let mut dedup = Dedup::default();
        assert!(
            matches!(dedup.admit(&request(1, 1, 1), FeatureLevel::NEWEST), Lookup::Answer(r) if r.failure().is_some())
        );
        dedup.add_session(ClientId(5));
        assert_eq!(dedup.admit(&request(1, 1, 1), FeatureLevel::NEWEST), Lookup::Execute);
        dedup.end_command();
        assert_eq!(dedup.admit(&request(1, 1, 2), FeatureLevel::NEWEST), Lookup::Waits { displaced: None });
        assert_eq!(
            dedup.settle(request(1, 1, 1), &Reply::Int(7)).request,
            2,
            "the latest retry gets the reply"
        );
        assert_eq!(dedup.admit(&request(1, 1, 3), FeatureLevel::NEWEST), Lookup::Answer(Reply::Int(7)));
        assert_eq!(dedup.admit(&request(3, 3, 4), FeatureLevel::NEWEST), Lookup::Execute);
        dedup.end_command();
        assert!(
            matches!(dedup.admit(&request(1, 1, 5), FeatureLevel::NEWEST), Lookup::Answer(r) if r.failure().is_some_and(|f| f.code == Code::InDoubt)),
            "a confirmed request is not executed again"
        );
        dedup.remove_session(ClientId(5), FeatureLevel::NEWEST);
        assert_eq!(dedup.digest(), Dedup::default().digest(), "all rows of an ended session are removed");
    }

    #[test]
    fn an_immediate_reply_leaves_the_same_rows_as_a_late_one() {
        let digest = |waits: bool, ends_session: bool| {
            let mut dedup = Dedup::default();
            dedup.add_session(ClientId(5));
            assert_eq!(dedup.admit(&request(1, 1, 1), FeatureLevel::NEWEST), Lookup::Execute);
            if waits {
                dedup.end_command();
            }
            if ends_session {
                dedup.remove_session(ClientId(5), FeatureLevel::NEWEST);
            }
            dedup.settle(request(1, 1, 1), &Reply::Int(7));
            dedup.end_command();
            (dedup.digest(), dedup.executed.reply_bytes())
        };
        assert_eq!(digest(false, false), digest(true, false));
        assert_eq!(digest(false, true), (Dedup::default().digest(), 0));
    }

    #[test]
    fn the_replies_of_all_sessions_together_are_limited() {
        let mut dedup = Dedup::default();
        dedup.add_session(ClientId(5));
        let long = Reply::Bulk(Bytes::from(alloc::vec![0; REPLY_MAX]));
        let others = Reply::Bulk(Bytes::from(alloc::vec![0; STORED_REPLIES_MAX - REPLY_MAX]));
        let other_bytes = size_of_reply(&others);
        dedup.executed.insert(ClientId(6), 1, Executed { requester: request(1, 1, 1), reply: Some(others) });
        for (seq, reply) in [(1, &long), (2, &Reply::Int(7))] {
            assert_eq!(dedup.admit(&request(seq, 1, seq), FeatureLevel::NEWEST), Lookup::Execute);
            dedup.settle(request(seq, 1, seq), reply);
        }
        let retry = |dedup: &mut Dedup, seq| match dedup.admit(&request(seq, 1, 9), FeatureLevel::NEWEST) {
            Lookup::Answer(reply) => reply,
            other => panic!("{other:?}"),
        };
        assert_eq!(retry(&mut dedup, 1).failure().map(|failure| failure.code), Some(Code::InDoubt));
        assert_eq!(retry(&mut dedup, 2), Reply::Int(7));
        dedup.remove_session(ClientId(5), FeatureLevel::NEWEST);
        assert_eq!(dedup.executed.reply_bytes(), other_bytes);
    }
}
