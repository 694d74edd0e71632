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

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::Bound::{Excluded, Included};
use core::ops::RangeBounds;
use quorate_protocol::feature_level::{FeatureLevel, LevelChange};
use quorate_protocol::id::{ClientId, ClientSeq};
use quorate_protocol::limits::{CLIENT_ALLOWANCE, CLIENT_WINDOW, REPLY_MAX, STORED_REPLIES_MAX};
use quorate_protocol::op::Op;
use quorate_protocol::peer::Work;
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::wire::Malformed;
use quorate_protocol::wire_struct;

use crate::deferred_drop::DeferredDrop;
use crate::deliberate_bugs::{ActiveBug, Bug};
use crate::state::activity::{ActivityCounter, DropCause};
use crate::state::inventory::{Item, Listed};
use crate::state::ordered_table::{Table, discard, take_row};
use crate::state::outcome::Requester;
use crate::state::table_id::TableId;
use crate::state::tables::{Part, Tables, tables};

/// Replies up to this length are stored even if `STORED_REPLIES_MAX` is reached.
const SHORT_REPLY_BYTES: usize = 128;

wire_struct! {
    /// A request of a client session that was executed, or that still waits, for example for a
    /// lock.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Executed {
        /// The connection on which the client has sent the request last, and the number of the
        /// request on this connection. The reply goes there. The number is 0 after another attempt
        /// has got the reply of a waiting request.
        pub requester: Requester,
        /// The reply; `None` while the request still waits, for example for a lock.
        pub reply: Option<Reply>,
    }
}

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
            executed: Table<(ClientId, u64), Executed> = Table::new(TableId::ExecutedRequests),
        }
        local {
            /// The size of the stored replies of each session. If a session exceeds `REPLY_MAX`,
            /// then its new requests are refused.
            bytes: BTreeMap<ClientId, usize>,
            total_bytes: usize,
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
        self.executed.discard(deferred, |_, row| {
            row.reply.as_ref().map_or(0, |reply| match reply {
                Reply::Bulk(bytes) => bytes.len(),
                _ => 0,
            })
        });
        self.discard_tables(deferred);
        discard(self.bytes, deferred);
    }

    /// Returns true if the client session is open.
    #[must_use]
    pub fn has_session(&self, client: ClientId) -> bool {
        self.clients.contains(&client)
    }

    /// Returns true if the shard has received this request before. Then it is a retry.
    #[must_use]
    pub fn is_retry(&self, seq: &ClientSeq) -> bool {
        self.executed.contains(&(seq.client, seq.seq))
    }

    /// Returns the row of a request, unless the client has repeated it since this attempt.
    pub(super) fn latest_attempt(&self, requester: &Requester) -> Option<&Executed> {
        let ClientSeq { client, seq, .. } = requester.client?;
        self.executed.get(&(client, seq)).filter(|row| row.requester.is_same_attempt(requester))
    }

    /// Notes that another attempt has got the stored reply, so that the first one can no longer be
    /// withdrawn. The row changes only once, because each change hashes the whole reply.
    pub(super) fn note_repetition(&mut self, requester: &Requester) {
        let Some(ClientSeq { client, seq, .. }) = requester.client else { return };
        let is_first =
            |row: &Executed| row.requester.request > 0 && !row.requester.is_same_attempt(requester);
        if self.executed.get(&(client, seq)).is_some_and(is_first) && !self.bug.is(Bug::RepeatedWaitWithdrawn)
        {
            self.executed.change(&(client, seq), |row| row.requester.request = 0);
        }
    }

    /// Removes a request whose effect was taken back.
    pub(super) fn forget(&mut self, ClientSeq { client, seq, .. }: ClientSeq) {
        self.remove_requests(client, (client, seq)..=(client, seq));
    }

    /// The number of requests that are stored for a client session: at most `CLIENT_WINDOW`.
    pub(super) fn request_count(&self, client: ClientId) -> usize {
        self.executed.range((client, 0)..=(client, u64::MAX)).count()
    }

    /// Adds a new client session.
    pub fn add_session(&mut self, client: ClientId) {
        if !self.has_session(client) {
            self.clients.insert(client, 1);
            self.bytes.insert(client, 0);
        }
    }

    /// Removes a client session that has ended, and its stored replies.
    pub fn remove_session(&mut self, client: ClientId, level: FeatureLevel) {
        self.end_command();
        if let Some(lowest) = self.clients.remove(&client) {
            let last = if level.has(LevelChange::LastSequenceRemoved) { Included } else { Excluded };
            self.remove_requests(client, (Included((client, lowest)), last((client, u64::MAX))));
            self.bytes.remove(&client);
        }
    }

    fn remove_requests(&mut self, client: ClientId, range: impl RangeBounds<(ClientId, u64)>) {
        let removed: Vec<u64> = self.executed.range(range).map(|(key, _)| key.1).collect();
        for seq in removed {
            let row = self.executed.remove(&(client, seq)).expect("the row was just seen");
            let size = row.reply.as_ref().map_or(0, size_of_reply);
            *self.bytes.entry(client).or_default() -= size;
            self.total_bytes -= size;
        }
    }

    /// Decides what to do with a request. After its outcomes, `end_command` must be called.
    pub fn admit(&mut self, requester: &Requester, level: FeatureLevel) -> Lookup {
        debug_assert!(self.started.is_none(), "the last command has ended");
        let Some(ClientSeq { client, seq, lowest }) = requester.client else { return Lookup::Execute };
        let Some(&known) = self.clients.get(&client) else {
            return in_doubt("this client session is not known here, or has ended; open a new one");
        };
        if seq < known.max(1) {
            return in_doubt(
                "the client session has confirmed the reply to this request; its outcome is no longer stored",
            );
        }
        if lowest > known && lowest <= seq {
            let end = if self.bug.is(Bug::UnconfirmedRepliesDeleted) { seq } else { lowest };
            self.remove_requests(client, (client, known)..(client, end));
            self.clients.insert(client, lowest);
        }
        match self.executed.get(&(client, seq)) {
            None => return self.start(client, seq, requester),
            // A change would hash the whole reply again.
            Some(Executed { reply: Some(reply), .. }) if level.has(LevelChange::RetryChangesNoRow) => {
                return Lookup::Answer(reply.clone());
            }
            Some(_) => {}
        }
        let executed = self.executed.change(&(client, seq), |row| {
            (core::mem::replace(&mut row.requester, *requester), row.reply.clone())
        });
        let (earlier, reply) = executed.expect("the row was just seen");
        let is_other = (earlier.conn.node, earlier.conn.conn_number)
            != (requester.conn.node, requester.conn.conn_number);
        reply.map_or(Lookup::Waits { displaced: is_other.then_some(earlier) }, Lookup::Answer)
    }

    fn start(&mut self, client: ClientId, seq: u64, requester: &Requester) -> Lookup {
        let lowest = *self.clients.get(&client).expect("the row was just seen");
        if seq - lowest >= CLIENT_WINDOW || self.bytes.get(&client).is_some_and(|&bytes| bytes > REPLY_MAX) {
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
            self.executed.insert((client, seq), Executed { requester, reply: None });
        }
    }

    /// Stores the reply to a request, so that a retry gets the same reply. If the replies of all
    /// sessions need too much memory, stores an error instead of a long reply. Returns the sender
    /// of the latest retry, to which the reply must go now.
    pub fn settle(&mut self, requester: Requester, reply: &Reply) -> Requester {
        let Some(ClientSeq { client, seq, .. }) = requester.client else { return requester };
        let mut size = size_of_reply(reply);
        let mut stored = reply.clone();
        let is_full = self.total_bytes + size > STORED_REPLIES_MAX || self.bug.is(Bug::LongRepliesDropped);
        if size > SHORT_REPLY_BYTES && is_full {
            let text = "the command took effect, but the shard had no memory to store its reply; do not repeat it, \
                        read the data";
            stored = Reply::error(Code::InDoubt, text);
            size = size_of_reply(&stored);
            self.activity.count_drop(DropCause::ReplyLimit);
        }
        let is_same =
            |started: &mut Requester| started.client.is_some_and(|it| (it.client, it.seq) == (client, seq));
        let changed = if let Some(requester) = self.started.take_if(is_same) {
            self.executed.insert((client, seq), Executed { requester, reply: Some(stored) });
            Some((requester, 0))
        } else {
            self.executed.change(&(client, seq), |row| {
                let replaced = row.reply.replace(stored);
                (row.requester, replaced.as_ref().map_or(0, size_of_reply))
            })
        };
        let Some((newest, replaced_size)) = changed else { return requester };
        let bytes = self.bytes.entry(client).or_default();
        *bytes = *bytes + size - replaced_size;
        self.total_bytes = self.total_bytes + size - replaced_size;
        newest
    }
}

impl Part for Dedup {
    fn list_items(&self, items: &mut Vec<Listed>) {
        for (&(client, seq), row) in self.executed.iter() {
            items.extend(
                row.reply
                    .as_ref()
                    .map(|reply| Item::Reply { client, seq, bytes: reply.encoded_len() }.lasting()),
            );
        }
    }

    fn load_row(&mut self, table: TableId, input: &mut Bytes) -> Result<(), Malformed> {
        match table {
            TableId::ConfirmedReplies => {
                let (client, lowest) = take_row(input)?;
                self.bytes.insert(client, 0);
                self.clients.insert(client, lowest);
            }
            TableId::ExecutedRequests => {
                let (key, row) = take_row::<(ClientId, u64), Executed>(input)?;
                let size = row.reply.as_ref().map_or(0, size_of_reply);
                // Before `LevelChange::LastSequenceRemoved`, a reply can outlast its session.
                if let Some(bytes) = self.bytes.get_mut(&key.0) {
                    *bytes += size;
                } else if self.bug.is(Bug::OrphanedReplyRefused) {
                    return Err(Malformed("a reply without a session"));
                }
                self.total_bytes += size;
                self.executed.insert(key, row);
            }
            _ => self.load_unindexed(table, input)?,
        }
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

fn size_of_reply(reply: &Reply) -> usize {
    match reply {
        Reply::Nil | Reply::Int(_) | Reply::Status(_) => 9,
        other => other.encoded_len(),
    }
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
            (dedup.digest(), dedup.total_bytes)
        };
        assert_eq!(digest(false, false), digest(true, false));
        assert_eq!(digest(false, true), (Dedup::default().digest(), 0));
    }

    #[test]
    fn the_replies_of_all_sessions_together_are_limited() {
        let mut dedup = Dedup::default();
        dedup.add_session(ClientId(5));
        let long = Reply::Bulk(Bytes::from(alloc::vec![0; REPLY_MAX]));
        dedup.total_bytes = STORED_REPLIES_MAX - REPLY_MAX;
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
        assert_eq!(dedup.total_bytes, STORED_REPLIES_MAX - REPLY_MAX);
    }
}
