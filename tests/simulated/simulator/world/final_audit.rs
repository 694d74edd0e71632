//! The end of a run: all faults end, the clients wait for their last replies, and an additional
//! client, the auditor, reads the data that is left.
//!
//! Invariant: a cluster serves clients again when a majority of its nodes runs on a working
//! network. So a request that gets no reply now is a violation.

use bytes::Bytes;
use quorate_engine::engine::Engine;
use quorate_protocol::limits::MANY_MAX;
use quorate_protocol::op::{Ack, DEAD_LETTERS, DEFAULT_GROUP, Expiry, Fetch, Op, Receipt};
use quorate_protocol::peer::Work;
use quorate_protocol::reply::Reply;

use super::World;
use crate::history::{Outcome, Record, message_of};
use crate::parts::client::Client;
use crate::replies::{elements, field};
use crate::workload::names::{
    COUNTERS, DEAD_TOPIC, DONE, FILLED, JOBS, LOCKS, ORDERED, REGISTERS, SECOND_GROUP, STEPS, TOPICS,
    WORK_LOCK, name,
};

/// All clients must have received their replies within this time after the last fault.
const CLIENTS_IDLE_TIMEOUT_US: u64 = 60_000_000;
/// After this time without faults and requests, all leases, delays and waits have ended. The shards
/// have also released the locks and messages of clients whose node does not run.
const LEASES_END_US: u64 = 14_000_000;
/// After the last fault, the nodes report all closed connections to the shards within this time.
const CLOSE_REPORTS_TIMEOUT_US: u64 = 300_000_000;
/// Within this time after a connection has closed, the messages that it had fetched are available
/// again.
const MESSAGES_RETURN_US: u64 = 1_000_000;

impl World {
    /// Ends all faults, waits for the clients, and checks the data that is left. Returns false if a
    /// check fails.
    pub fn finish_and_audit(&mut self) -> bool {
        self.end_faults();
        if self.plan.slow_elections && !self.elects_on_slow_disks() {
            return false;
        }
        let deadline = self.time + CLIENTS_IDLE_TIMEOUT_US;
        while self.time < deadline && !self.clients.iter().all(Client::is_idle) {
            let next = self.time + 100_000;
            if !self.run_until(next) {
                return false;
            }
        }
        if !self.caches_are_current() || !self.live_messages_arrive() || !self.subscribers_receive_messages()
        {
            return false;
        }
        for at in 0..self.clients.len() {
            if !self.clients[at].is_idle() {
                let text = format!("client {at} has pending requests a minute after the last fault ended");
                self.fail("service recovers", text);
                return false;
            }
            self.disconnect(at);
        }
        let leases_end = self.time + LEASES_END_US;
        self.run_until(leases_end)
            && self.programs_end()
            && self.observers_catch_up()
            && self.wait_for_close_reports()
            && self.waiting_reads_are_freed()
            && self.audit()
            && self.replicas_agree()
            && self.levels_have_risen()
            && self.changes_users_without_node()
    }

    /// Waits until the nodes have reported all closed connections to the shards. This takes long if
    /// the shards accept only a few commands at a time, because a rejected report is repeated
    /// later.
    fn wait_for_close_reports(&mut self) -> bool {
        let deadline = self.time + CLOSE_REPORTS_TIMEOUT_US;
        while self.nodes.iter().any(|node| node.engine.as_ref().is_some_and(|engine| !engine.is_idle())) {
            if self.time >= deadline {
                self.fail(
                    "closed connections are reported",
                    "some are not, minutes after the last fault".into(),
                );
                return false;
            }
            let next = self.time + 100_000;
            if !self.run_until(next) {
                return false;
            }
        }
        true
    }

    fn audit(&mut self) -> bool {
        let auditor = self.add_auditor();
        for register in 0..REGISTERS {
            if self.request_until_reply(auditor, Op::Get(name("r", register))).is_none() {
                return false;
            }
        }
        for filled in 0..FILLED {
            if self.request_until_reply(auditor, Op::Get(name("rf", filled))).is_none() {
                return false;
            }
        }
        for counter in 0..COUNTERS {
            if self.request_until_reply(auditor, Op::Get(name("n", counter))).is_none() {
                return false;
            }
        }
        let with_deadline = |record: &Record| match &record.op {
            Op::Set(set) if set.expiry != Expiry::Never && set.expiry != Expiry::Keep => {
                Some(set.key.clone())
            }
            _ => None,
        };
        let with_deadline: Vec<Bytes> =
            self.checks.history.records().iter().filter_map(with_deadline).collect();
        for keys in with_deadline.chunks(MANY_MAX) {
            if self.request_until_reply(auditor, Op::Exists(keys.to_vec())).is_none() {
                return false;
            }
        }
        let locks = (0..LOCKS).map(|lock| name("l", lock)).chain([Bytes::from_static(WORK_LOCK)]);
        locks
            .map(Op::LockInfo)
            .chain([Op::Get(Bytes::from_static(STEPS))])
            .all(|op| self.request_until_reply(auditor, op).is_some())
            && self.empty_topics(auditor)
    }

    /// Fetches and acknowledges all messages that are left in the topics. So the checks see every
    /// message that the cluster still had.
    pub fn empty_topics(&mut self, auditor: usize) -> bool {
        // A message may become a dead letter while its topic is emptied. So each topic of dead
        // letters is emptied after the topic from which its messages come.
        let topics = (0..TOPICS).map(|topic| name("q", topic));
        topics.chain([DEAD_TOPIC, JOBS, DONE, ORDERED].map(Bytes::from_static)).all(|topic| {
            let dead = [&topic[..], DEAD_LETTERS].concat();
            self.drain(auditor, &topic, None) && self.drain(auditor, &dead.into(), None)
        }) && self.drain(auditor, &Bytes::from_static(ORDERED), Some(SECOND_GROUP))
    }

    /// Fetches and acknowledges the messages of a topic until it is empty.
    fn drain(&mut self, auditor: usize, topic: &Bytes, group: Option<&'static [u8]>) -> bool {
        let group = group.map(Bytes::from_static);
        loop {
            let Some(reply) = self.fetch_rest(auditor, topic, group.as_ref()) else { return false };
            let Reply::Array(messages) = reply else { return true };
            let receipt = |(id, attempt, _)| Receipt { id, attempt: Some(attempt) };
            let receipts = messages.iter().filter_map(message_of).map(receipt).collect();
            let ack = Ack::new(topic.clone(), group.clone(), receipts);
            if self.request_until_reply(auditor, Op::Ack(ack)).is_none() {
                return false;
            }
        }
    }

    /// Sends FETCH. Repeats it while it gets nothing because the group pauses after crashes.
    pub(super) fn fetch_rest(
        &mut self,
        auditor: usize,
        topic: &Bytes,
        group: Option<&Bytes>,
    ) -> Option<Reply> {
        let fetch = Fetch { lease: Some(600_000), group: group.cloned(), ..Fetch::new(topic.clone(), 64) };
        let info = Op::QInfo(topic.clone());
        let name = Reply::Bulk(group.cloned().unwrap_or(Bytes::from_static(DEFAULT_GROUP)));
        let is_slowed = |info: &Reply| {
            let mut groups = elements(field(info, "groups")).iter();
            groups.any(|row| *field(row, "group") == name && *field(row, "held_by") == Reply::text("crashes"))
        };
        loop {
            // The checks have no state of a restored cluster, whose log begins after a snapshot.
            let was_slowed = if self.checks.is_restored {
                is_slowed(&self.request_until_reply(auditor, info.clone())?)
            } else {
                self.checks.states().any(|state| is_slowed(&state.read(0, &Work::Op(info.clone()))))
            };
            let reply = self.request_until_reply(auditor, Op::Fetch(fetch.clone()))?;
            if reply != Reply::Nil || !was_slowed {
                return Some(reply);
            }
            self.run_until(self.time + 500_000).then_some(())?;
        }
    }

    /// Sends an operation, and repeats it until there is a reply. Returns `None` if a check fails,
    /// for example because there is no reply for a long time.
    ///
    /// If the reply to a FETCH is lost, its messages belong to the auditor's connection, but the
    /// auditor does not know them. So it closes the connection, which returns the messages.
    pub fn request_until_reply(&mut self, auditor: usize, op: Op) -> Option<Reply> {
        for _ in 0..20 {
            if self.clients[auditor].conn.is_none() {
                self.client_step(auditor);
            }
            let id = self.checks.history.invoke(auditor, op.clone(), true, self.time);
            if self.clients[auditor].conn.is_some() {
                self.send_operations(auditor, &[id]);
            }
            for _ in 0..200 {
                if self.checks.history.get(id).outcome != Outcome::Open {
                    break;
                }
                let next = self.time + 50_000;
                if !self.run_until(next) {
                    return None;
                }
            }
            if let Some(reply) = self.checks.history.get(id).reply() {
                return Some(reply.clone());
            }
            // If the auditor's node has stopped, its messages return when the node's session ends.
            let is_lost = self.clients[auditor].conn.is_none();
            self.disconnect(auditor);
            let returned = self.time + if is_lost { LEASES_END_US } else { MESSAGES_RETURN_US };
            if !self.run_until(returned) {
                return None;
            }
        }
        self.fail("service recovers", format!("{op:?} gets no reply after the last fault ended"));
        None
    }

    /// Waits until all running replicas have applied all committed entries, and all running nodes
    /// know the same members. Returns false if this takes too long.
    fn replicas_agree(&mut self) -> bool {
        for _ in 0..100 {
            let next = self.time + 100_000;
            if !self.run_until(next) {
                return false;
            }
            let committed = self.checks.committed();
            let is_behind = self.nodes.iter().filter_map(|node| node.engine.as_ref()).any(|engine| {
                engine
                    .report()
                    .iter()
                    .any(|shard| committed.get(&shard.shard).is_some_and(|&n| shard.applied < n))
            });
            if !is_behind && self.members_are_known() {
                return true;
            }
        }
        self.fail(
            "service recovers",
            "some nodes lack committed entries or the newest member list after 10 seconds".into(),
        );
        false
    }

    /// Returns true if all running nodes have the same member list as the leader of shard 0.
    fn members_are_known(&self) -> bool {
        let engines = || self.nodes.iter().filter_map(|node| node.engine.as_ref());
        engines().find(|engine| engine.leads_first_shard()).is_some_and(|leader| {
            let knows = |engine: &Engine, id| engine.standing_of(id) == leader.standing_of(id);
            engines().all(|engine| self.nodes.iter().all(|node| knows(engine, node.id)))
        })
    }
}
