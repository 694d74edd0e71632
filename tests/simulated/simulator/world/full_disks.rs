//! Disks that stay full: a second cluster with small disks is filled, and nobody frees space but
//! its clients.
//!
//! The nodes learn their free space from the sizes of their simulated files. Some or all of them
//! have a small disk, and one may crash while it is full.
//!
//! Properties:
//! - The files of a node never exceed its disk.
//! - A full cluster accepts FETCH, ACK, DEL, PURGE and FLUSHALL.
//! - Within half a minute after all data was deleted, every node has freed its disk, and writes
//!   succeed.

use bytes::Bytes;
use quorate_engine::deliberate_bugs::Bug;
use quorate_engine::effect::Input;
use quorate_harness::rng::Rng;
use quorate_protocol::op::{Ack, Expiry, Fetch, Op, Pub, Receipt, Set, When};
use quorate_protocol::reply::{Code, Reply};

use super::World;
use crate::history::{Outcome, message_of};
use crate::parts::event::Event;

const PROPERTY: &str = "a full disk has a way out";
const RESERVE_BYTES: u64 = 1 << 20;
const LARGE_DISK_BYTES: u64 = 1 << 40;
/// The files of a node without data need less than this.
const EMPTY_NODE_BYTES: u64 = 768 << 10;
/// The client writes at most this much, which is more than a small disk holds.
const WRITTEN_BYTES: usize = 3 << 20;
/// The nodes measure their disks after this time.
const MEASURE_INTERVAL_US: u64 = 20_000;
const TIMEOUT_US: u64 = 30_000_000;
const TOPIC: &str = "backlog";

struct SmallDisks {
    world: World,
    /// The size of each node's disk.
    sizes: Vec<u64>,
    client: usize,
    rng: Rng,
}

impl World {
    /// In some runs, fills and empties a second cluster. Returns false if a check fails.
    pub fn fill_small_disks(&mut self) -> bool {
        let mut rng = Rng::new(self.plan.seed, 27);
        let is_provoked = matches!(self.plan.bug, Some(Bug::FullDiskRefusesDeletes | Bug::DeletedDataKept));
        if !is_provoked && (self.plan.bug.is_some() || !rng.chance(50)) {
            return true;
        }
        let mut world = Self::new(self.plan.for_small_disks(RESERVE_BYTES), 0);
        let (small, count) = (rng.between(5 << 19..7 << 19), world.nodes.len());
        let large = rng.pick(&[0, 0, 1, 2]).min(count - 1);
        let first = rng.index(count);
        let size = |at: usize| if (at + first) % count < large { LARGE_DISK_BYTES } else { small };
        let client = world.add_auditor();
        let mut disks = SmallDisks { world, sizes: (0..count).map(size).collect(), client, rng };
        let verdict = disks.fill().and_then(|()| disks.empty());
        self.trace.count(self.time, &[disks.world.trace.hash()]);
        if let Some(violation) = disks.world.checks.violation.take() {
            self.fail(violation.property, format!("with small disks: {}", violation.text));
        } else if let Err(text) = verdict {
            self.fail(PROPERTY, text);
        }
        self.checks.violation.is_none()
    }
}

fn set(key: String, value: Bytes) -> Op {
    Op::Set(Set { key: key.into(), value, when: When::Always, expiry: Expiry::Never, get: false })
}

impl SmallDisks {
    /// Lets some time pass, and tells the nodes their free space.
    fn step(&mut self) -> Result<(), String> {
        let world = &mut self.world;
        for (at, size) in self.sizes.iter().enumerate() {
            let used = world.nodes[at].disk.used_bytes();
            let free =
                size.checked_sub(used).ok_or(format!("node {} writes {used} of {size} bytes", at + 1))?;
            world.post(at, Input::DiskSpace(free));
        }
        if world.run_until(world.time + MEASURE_INTERVAL_US) { Ok(()) } else { Err("a check fails".into()) }
    }

    /// Sends a command until it is executed or refused with `-BUSY`. Returns `None` in the second
    /// case.
    fn request(&mut self, op: &Op) -> Result<Option<Reply>, String> {
        let deadline = self.world.time + TIMEOUT_US;
        let mut sent = None;
        while self.world.time < deadline {
            self.step()?;
            let (world, client) = (&mut self.world, self.client);
            match sent.map(|id| &world.checks.history.get(id).outcome) {
                Some(Outcome::Answered(reply)) => return Ok(Some(reply.clone())),
                Some(Outcome::Refused(Code::Busy)) => return Ok(None),
                Some(Outcome::Open) => {}
                _ if world.clients[client].conn.is_none() => world.client_step(client),
                _ => {
                    let id = world.checks.history.invoke(client, op.clone(), true, world.time);
                    world.send_operations(client, &[id]);
                    sent = Some(id);
                }
            }
        }
        Err(format!("{:.40} gets no reply", format!("{op:?}")))
    }

    fn accepted(&mut self, op: &Op) -> Result<Reply, String> {
        self.request(op)?.ok_or_else(|| format!("{op:?} is refused"))
    }

    /// Writes keys, messages or both, until the cluster refuses them.
    fn fill(&mut self) -> Result<(), String> {
        let (messages_permille, mut written, mut refusals) = (self.rng.pick(&[0, 500, 1000]), 0, 0);
        while written < WRITTEN_BYTES && refusals < 20 {
            let body = Bytes::from(format!("{written:<16000}"));
            let length = body.len();
            let is_message = self.rng.chance(messages_permille);
            let op = if is_message {
                Op::Pub(Pub::new(TOPIC, body).into())
            } else {
                set(format!("k{written}"), body)
            };
            match self.request(&op)? {
                Some(_) => (written, refusals) = (written + length, 0),
                None => refusals += 1,
            }
        }
        if self.rng.chance(500) {
            let at = self.rng.index(self.sizes.len());
            self.world.crash(at, self.rng.chance(500), false);
            self.world.schedule(self.world.time + self.rng.below(3_000_000), Event::Start { node: at });
        }
        Ok(())
    }

    fn empty(&mut self) -> Result<(), String> {
        if let Reply::Array(messages) = self.accepted(&Op::Fetch(Fetch::new(TOPIC, 2)))? {
            let receipt = |(id, attempt, _)| Receipt { id, attempt: Some(attempt) };
            let receipts = messages.iter().filter_map(message_of).map(receipt).collect();
            self.accepted(&Op::Ack(Ack::new(TOPIC, None, receipts)))?;
        }
        for op in [Op::Del(vec!["k0".into()]), Op::Purge(TOPIC.into()), Op::FlushAll] {
            self.accepted(&op)?;
        }
        let deadline = self.world.time + TIMEOUT_US;
        loop {
            let used: Vec<u64> = self.world.nodes.iter().map(|node| node.disk.used_bytes()).collect();
            let is_freed = used.iter().all(|bytes| *bytes < EMPTY_NODE_BYTES);
            if is_freed && self.request(&set("again".into(), "v".into()))?.is_some() {
                return Ok(());
            }
            if self.world.time > deadline {
                return Err(format!(
                    "half a minute after all data was deleted, the nodes use {used:?} bytes"
                ));
            }
            self.step()?;
        }
    }
}
