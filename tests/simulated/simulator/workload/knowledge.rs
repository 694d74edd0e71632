//! What a client has learned from its replies. It chooses its next operation by this knowledge.

use bytes::Bytes;
use quorate_protocol::op::{LockMode, Op, Pub, When};
use quorate_protocol::reply::Reply;

use super::names::{JOBS, ORDERED, TURNS, WORK_LOCK};
use super::redrives::Round;
use crate::history::{Record, lead_of, message_of};

/// A delivery: the consumer group (`None` for the default group), the message ID, and the number of
/// the delivery (the attempt).
pub type Received = (Option<Bytes>, u64, u32);

/// A lock that the client has acquired and not released. The client may have lost it, because the
/// lease has ended.
#[derive(Debug, Clone)]
pub struct Held {
    pub name: Bytes,
    pub owner: Option<Bytes>,
    pub token: u64,
    pub mode: LockMode,
}

/// The locks, messages and jobs of a client, as far as it knows from replies.
#[derive(Debug, Default)]
pub struct Knowledge {
    pub held: Vec<Held>,
    pub sections: u64,
    /// The owner name with which the client acquires its locks. If it is `None`, the locks belong
    /// to the client's connection.
    pub owner: Option<Bytes>,
    pub received: Vec<(Bytes, u64, u32)>,
    /// The deliveries of the topic `ORDERED` that the client has received and
    /// not acknowledged yet.
    pub received_in_groups: Vec<Received>,
    /// The same for the topic `TURNS`, as message ID and attempt. `None` until the client has set
    /// the options of this topic.
    pub received_in_turns: Option<Vec<(u64, u32)>>,
    /// The progress of a client with `Profile::Redrives`.
    pub redrive_round: Round,
    pub subscribed: Vec<Bytes>,
    /// The messages that the client has received through the subscriptions of its connection, as
    /// topic, message ID and attempt. Those of the topic `ORDERED` are left out.
    pub pushes: Vec<(Bytes, u64, u32)>,
    pub published: Vec<Pub>,
    /// Missing keys that the client must write, because a reply to GETV FILL has asked it to do so.
    /// Each has the condition for its SET.
    pub keys_to_fill: Vec<(Bytes, When)>,
    /// Jobs that the client has fetched and not completed: message ID, attempt, body.
    pub jobs: Vec<(u64, u32, Bytes)>,
    /// Transactions that complete jobs and have no reply yet. The client may send them again,
    /// because it does not know whether they took effect.
    pub steps: Vec<Op>,
}

impl Knowledge {
    /// Updates the knowledge from the reply to an operation.
    pub fn learn_from_reply(&mut self, record: &Record) {
        let (op, Some(reply)) = (record.op.clone(), record.reply().cloned()) else { return };
        match (op, reply) {
            (Op::Lock(lock), Reply::Int(token)) => {
                self.held.retain(|held| (&held.name, &held.owner) != (&lock.name, &lock.owner));
                let token = u64::try_from(token).unwrap_or(0);
                self.held.push(Held { name: lock.name, owner: lock.owner, token, mode: lock.mode });
            }
            (Op::Downgrade(downgrade), Reply::Int(token)) => {
                let is_same =
                    |held: &&mut Held| (&held.name, held.token) == (&downgrade.name, downgrade.token);
                if let Some(held) = self.held.iter_mut().find(is_same) {
                    (held.token, held.mode) = (u64::try_from(token).unwrap_or(0), LockMode::Shared);
                }
            }
            (Op::FillV(fill), _) => {
                self.keys_to_fill.extend(lead_of(record).map(|_| (fill.key, When::Version(0))))
            }
            (Op::FillWithTicket(fill), _) => {
                self.keys_to_fill.extend(lead_of(record).map(|(_, ticket)| (fill.key, When::Ticket(ticket))));
            }
            (Op::Renew(renew), Reply::Nil) => {
                self.held.retain(|held| (&held.name, &held.owner) != (&renew.name, &renew.owner));
            }
            (op @ Op::Multi(_), _) => {
                self.steps.retain(|step| *step != op);
                self.held.retain(|held| held.name != WORK_LOCK);
            }
            (Op::Fetch(fetch), Reply::Array(messages)) if fetch.topic == JOBS => {
                self.jobs.extend(messages.iter().filter_map(message_of));
            }
            (Op::Fetch(fetch), Reply::Array(messages)) if fetch.topic == ORDERED => {
                let received = messages.iter().filter_map(message_of);
                let received = received.map(|(id, attempt, _)| (fetch.group.clone(), id, attempt));
                self.received_in_groups.extend(received);
            }
            (Op::QSet(op), Reply::Status(_)) if op.topic == TURNS => {
                self.received_in_turns.get_or_insert_default();
            }
            (Op::Fetch(fetch), Reply::Array(messages)) if fetch.topic == TURNS => {
                let received = messages.iter().filter_map(message_of).map(|(id, attempt, _)| (id, attempt));
                self.received_in_turns.get_or_insert_default().extend(received);
            }
            (Op::Fetch(fetch), Reply::Array(messages)) => {
                for (message, attempt, _) in messages.iter().filter_map(message_of) {
                    self.received.push((fetch.topic.clone(), message, attempt));
                }
            }
            _ => {}
        }
    }

    /// Called when the client's connection has ended: forgets the subscriptions of the connection,
    /// and the locks that belonged to it.
    pub fn connection_ended(&mut self) {
        self.held.retain(|held| held.owner.is_some());
        self.subscribed.clear();
        self.pushes.clear();
    }
}
