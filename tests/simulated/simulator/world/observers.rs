//! Simulated observers: they follow the keys and locks of the other clients through random nodes,
//! with GETV AFTER and LOCKINFO AFTER. Ordinary reads show what they must not miss.
//!
//! Checks:
//! - Replies are right and in time (`check/waiting_reads.rs`).
//! - A waiting read outlasts a change of leader and a broken link.
//! - When the observers have closed their connections, no leader holds a read.

use quorate_engine::effect::{Input, Request, RequestKind};
use quorate_protocol::reply::{Code, Reply};

use super::World;
use crate::check::waiting_reads::{Seen, SentRead};
use crate::parts::event::Event;
use crate::parts::observers::{OpenRead, Subject};

const OBSERVERS: usize = 8;
/// The last one is longer than any run.
const WAITS_US: [u64; 4] = [20_000, 700_000, 3_000_000, 3_600_000_000];
/// A node refuses a waiting read if it has known no leader for this time.
const NO_LEADER_US: u64 = 10_000_000;
/// At the end, the observers continue this long without faults.
const CALM_US: u64 = 3_000_000;

impl World {
    /// Schedules the first step of the observers, if the run has any.
    pub fn schedule_observers(&mut self) {
        if self.plan.observers {
            self.observers.calm_since_us = (self.plan.fault_interval_us == 0).then_some(0);
            self.schedule(1_000_000, Event::Observer);
        }
    }

    /// Lets one observer act, and schedules the next step.
    pub fn observer_step(&mut self) {
        if self.observers.has_ended {
            return;
        }
        let nodes = &self.nodes;
        self.observers.open.retain(|_, open| nodes[open.node].is_up() && nodes[open.node].life == open.life);
        let waiting = self.observers.waiting();
        match waiting.get(self.observers.rng.index(OBSERVERS)) {
            Some(&conn) if !self.load_stopped && self.observers.rng.chance(20) => _ = self.close_read(conn),
            Some(&conn) => self.examine_waiting_read(conn),
            None => self.begin_waiting_read(),
        }
        let next = self.time + self.observers.rng.below(if self.load_stopped { 60_000 } else { 20_000 });
        self.schedule(next, Event::Observer);
    }

    /// An observer goes on from its last reply, or turns to what a client has changed lately.
    fn begin_waiting_read(&mut self) {
        let rng = &mut self.observers.rng;
        let last = self.observers.idle.pop().filter(|(_, seen)| seen.revision > 0 || rng.chance(500));
        let mut recent = self.checks.history.records().iter().rev().skip(rng.index(10)).take(100);
        let new = || Some((recent.find_map(|record| Subject::changed_by(&record.op))?, Seen::default()));
        let wait_us = rng.pick(&WAITS_US);
        if let Some((subject, after)) = last.or_else(new) {
            self.send_read(subject, after, wait_us);
        }
    }

    fn examine_waiting_read(&mut self, conn: u64) {
        let OpenRead { subject, read, .. } = &self.observers.open[&conn];
        let subject = subject.clone();
        if let Some(calm_since_us) = self.observers.calm_since_us {
            let sightings = self.observers.sightings.entry(subject.clone()).or_default();
            let verdict = sightings.check_waiting(self.time, read, calm_since_us);
            let verdict = verdict.map_err(|text| format!("{subject:?}: {text}"));
            self.checks.record_result("a waiting read misses no change", self.time, verdict);
        }
        self.send_read(subject, Seen::default(), 0);
    }

    /// Sends a read to a random node, if it runs.
    fn send_read(&mut self, subject: Subject, after: Seen, wait_us: u64) {
        let at = self.observers.rng.index(self.nodes.len());
        if self.nodes[at].engine.is_none() {
            return;
        }
        let (conn, ordered) = (self.observers.next_conn, self.observers.rng.chance(500));
        self.observers.next_conn += 1;
        let read = SentRead { sent_us: self.time, after, wait_us, rates: self.plan.rates };
        let kind = RequestKind::from(subject.op(&read));
        self.note(at, &[90, conn], || format!("gets {kind:?} on {conn}"));
        let open = OpenRead { node: at, life: self.nodes[at].life, subject, read, has_met_overload: false };
        self.observers.open.insert(conn, open);
        self.post(at, Input::Connected { conn, ordered, user: None });
        let requests = vec![Request { id: 1, kind, client: None, after: None }];
        self.post(at, Input::Requests { conn, requests });
    }

    fn close_read(&mut self, conn: u64) -> Option<OpenRead> {
        self.observers.open.remove(&conn).inspect(|open| self.post(open.node, Input::Disconnected { conn }))
    }

    /// Processes a node's reply to an observer.
    pub fn check_observer_reply(&mut self, at: usize, conn: u64, reply: &Reply) {
        self.note(at, &[91, conn], || format!("replies on {conn}: {reply:?}"));
        let Some(OpenRead { subject, read, has_met_overload, .. }) = self.close_read(conn) else { return };
        let Some(seen) = Seen::of(reply) else {
            if !may_fail(self.time, &read, has_met_overload, reply) {
                self.fail(
                    "a waiting read outlasts its leader",
                    format!("{subject:?}: {read:?} got {reply:?}"),
                );
            }
            return;
        };
        if read.wait_us > 0 {
            self.observers.changes += u64::from(seen != read.after);
            self.observers.idle.push((subject.clone(), seen.clone()));
        }
        let verdict =
            self.observers.sightings.entry(subject.clone()).or_default().add(self.time, &read, seen);
        let verdict = verdict.map_err(|text| format!("{subject:?}: {text}"));
        self.checks.record_result("a waiting read gets the latest state", self.time, verdict);
    }

    /// Called long after the last fault. Checks that the observers have caught up, and closes their
    /// connections. Returns false if a check fails.
    pub fn observers_catch_up(&mut self) -> bool {
        if !self.plan.observers {
            return true;
        }
        self.observers.calm_since_us.get_or_insert(self.time);
        let is_correct = self.run_until(self.time + CALM_US);
        self.observers.has_ended = true;
        self.observers.waiting().into_iter().for_each(|conn| _ = self.close_read(conn));
        is_correct && self.run_until(self.time + 100_000)
    }

    /// Called when all closed connections are reported. Returns false if a check fails.
    pub fn waiting_reads_are_freed(&mut self) -> bool {
        let engines = self.nodes.iter().filter_map(|node| node.engine.as_ref());
        let left: usize = engines.map(|engine| engine.metrics().waiting_reads).sum();
        if left > 0 {
            self.fail("closed connections are reported", format!("{left} reads of closed ones still wait"));
        }
        left == 0
    }
}

fn may_fail(now: u64, read: &SentRead, has_met_overload: bool, reply: &Reply) -> bool {
    reply.failure().is_some_and(|failure| match failure.code {
        Code::Busy => true,
        // The node has sent the read again before the `-BUSY` arrived. The leader refuses that too.
        Code::TryAgain => has_met_overload,
        // The other texts say that the node is no member any more.
        Code::ClusterDown => {
            !failure.text.contains("no leader") || now >= read.earliest_after(read.wait_us.min(NO_LEADER_US))
        }
        _ => false,
    })
}
