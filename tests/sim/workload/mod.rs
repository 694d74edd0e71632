//! The workload: chooses the operations that clients send.
//!
//! Clients send commands for keys, locks and queues, with only a few different names, so that they
//! compete. A client chooses its next operation by what it has learned from replies: which locks it
//! holds, and which messages it has received.
//!
//! Invariant: two operations of the same kind are never equal, unless a client sends the same
//! operation again. To ensure this, each operation contains its own number, for example in its
//! value, its lease or an additional key. So the checks can find the operation that belongs to a
//! log entry.
//!
//! FLUSHALL is an exception, because it has no arguments. The checks find it by its connection and
//! request number, which are almost always enough.

pub mod groups;
pub mod redrives;
pub mod turns;

use bytes::Bytes;
use quorate_protocol::id::Index;
use quorate_protocol::limits::DURATION_MAX;
use quorate_protocol::op::{
    Ack, Append, Commands, DEAD_LETTERS, Downgrade, Expire, Expiry, Fence, FencedSet, Fetch, FillV, GetEx,
    Group, Incr, KeepAlive, Lock, LockMode, MSet, Multi, Nack, Only, Op, Pub, QSet, Receipt, Renew, Set,
    SetRange, Start, Sub, Ttl, Unlock, When,
};
use quorate_protocol::peer::{Delivery, Push};
use quorate_protocol::reply::Reply;

use crate::sim::check::message_order;
use crate::sim::rng::Rng;
use crate::sim::world::World;
use groups::{ORDERED, Received};
use redrives::Round;
use turns::TURNS;

/// The number of registers (`r0`, `r1`, …): keys that clients read and write, and whose values the
/// checks examine.
pub const REGISTERS: u64 = 3;
/// Two more keys whose values are checked. They are in the same shard, so one transaction can
/// change both.
pub const PAIR: [&str; 2] = ["r8{pair}", "r9{pair}"];
/// The number of counters (`n0`, `n1`, …), which clients change with INCR.
pub const COUNTERS: u64 = 2;
/// The number of keys (`rf0`, `rf1`, …) that clients read with GETV FILL: if several clients find
/// that such a key is missing, only one of them is asked to write it.
pub const FILLED: u64 = 2;
/// A time to live in milliseconds that is longer than every run, so that the key never expires.
const LONG_TTL_MS: u64 = 1 << 40;
/// The number of locks (`l0`, `l1`, …). For each lock there is a key that its holders write with
/// their fencing tokens (`fenced_key`).
pub const LOCKS: u64 = 3;
/// The number of topics (`q0`, `q1`, …) for queue messages.
pub const TOPICS: u64 = 2;
/// How many unacknowledged messages a subscription to such a topic may have (SUB … PREFETCH).
pub const PREFETCH: u32 = 3;
/// The topic for dead letters of topic `q0`, if a client has configured it: messages that were
/// delivered too often move there.
pub const DEAD_TOPIC: &[u8] = b"{q0}dead";
/// The topic of jobs that are not complete. A worker completes a job in one transaction, which
/// acknowledges the job, publishes it to `DONE` and increments `STEPS`.
pub const JOBS: &[u8] = b"{s}jobs";
/// The topic to which workers publish the jobs that they have completed.
pub const DONE: &[u8] = b"{s}done";
/// The key that counts completed jobs.
pub const STEPS: &[u8] = b"{s}steps";
/// Some workers acquire this lock before they complete a job. They then also write a key with the
/// fencing token of the lock.
pub const WORK_LOCK: &[u8] = b"{s}lock";

/// The kind of operations that a client sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Profile {
    /// All kinds of operations on keys.
    Keys,
    /// Operations on locks.
    Locks,
    /// Operations on queues.
    Queues,
    /// Operations on messages with keys, which are delivered in order to two consumer groups.
    Ordered,
    /// Operations on messages with different keys and priorities, which take turns.
    Turns,
    /// Commands that move or delete many messages, such as REDRIVE and PURGE.
    Redrives,
    /// Work on jobs. A worker completes each job in one transaction.
    Workers,
    /// Operations on keys, mostly reads.
    Readers,
    /// Writes and reads of keys that expire after a short time.
    Expiring,
    /// Writes whose replies do not always show if the key has changed, and reads of the same keys.
    Ambiguous,
    /// A mix of the profiles `Keys`, `Locks`, `Queues` and `Workers`.
    Mixed,
    /// No operations of its own: at the end of the run, the checks use this client to read the
    /// data.
    Auditor,
}

impl Profile {
    /// Chooses the profile of a client. The first clients get fixed profiles, so that every run has
    /// the most important ones.
    pub fn of(client: usize, rng: &mut Rng) -> Self {
        match client {
            0 => Self::Keys,
            1 => Self::Locks,
            2 => Self::Queues,
            3 => Self::Readers,
            _ => rng.pick(&[
                Self::Keys,
                Self::Expiring,
                Self::Readers,
                Self::Readers,
                Self::Locks,
                Self::Locks,
                Self::Queues,
                Self::Ordered,
                Self::Turns,
                Self::Ordered,
                Self::Workers,
                Self::Workers,
                Self::Mixed,
            ]),
        }
    }
}

/// A lock that the client has acquired and not released. The client may have lost it, because the
/// lease has ended.
#[derive(Debug, Clone)]
pub struct Held {
    name: Bytes,
    owner: Option<Bytes>,
    token: u64,
    mode: LockMode,
}

/// The locks, messages and jobs of a client, as far as it knows from replies.
#[derive(Debug, Default)]
pub struct Knowledge {
    held: Vec<Held>,
    sections: u64,
    /// The owner name with which the client acquires its locks. If it is `None`, the locks belong
    /// to the client's connection.
    owner: Option<Bytes>,
    received: Vec<(Bytes, u64, u32)>,
    /// The deliveries of the topic `ORDERED` (`workload/groups.rs`) that the client has received and
    /// not acknowledged yet.
    pub received_in_groups: Vec<Received>,
    /// The same for the topic `TURNS`, as message ID and attempt. `None` until the client has set
    /// the options of this topic.
    pub received_in_turns: Option<Vec<(u64, u32)>>,
    /// The progress of a client with `Profile::Redrives`.
    pub redrive_round: Round,
    subscribed: Vec<Bytes>,
    /// The messages that the client has received through the subscriptions of its connection, as
    /// topic, message ID and attempt. Those of the topic `ORDERED` are left out.
    pub pushes: Vec<(Bytes, u64, u32)>,
    published: Vec<Pub>,
    /// Missing keys that the client must write, because a reply to GETV FILL has asked it to do so.
    keys_to_fill: Vec<Bytes>,
    /// Jobs that the client has fetched and not completed: message ID, attempt, body.
    jobs: Vec<(u64, u32, Bytes)>,
    /// Transactions that complete jobs and have no reply yet. The client may send them again,
    /// because it does not know whether they took effect.
    steps: Vec<Op>,
}

impl Knowledge {
    /// Called when the client's connection has ended: forgets the subscriptions of the connection,
    /// and the locks that belonged to it.
    pub fn connection_ended(&mut self) {
        self.held.retain(|held| held.owner.is_some());
        self.subscribed.clear();
        self.pushes.clear();
    }
}

/// Returns the key that holders of this lock write with their fencing tokens. Because of the
/// braces, the key is in the same shard as the lock.
#[must_use]
pub fn fenced_key(lock: &[u8]) -> Bytes {
    [b"r{", lock, b"}"].concat().into()
}

/// Returns a name of this kind, for example `r2` for kind `r` and number 2.
#[must_use]
pub fn name(kind: &str, number: u64) -> Bytes {
    format!("{kind}{number}").into()
}

impl World {
    /// Chooses the next operation of a client.
    pub fn next_op(&mut self, at: usize) -> Option<Op> {
        let profile = match self.clients[at].profile {
            Profile::Mixed => {
                self.client_rng.pick(&[Profile::Keys, Profile::Locks, Profile::Queues, Profile::Workers])
            }
            profile => profile,
        };
        let is_key_profile = matches!(profile, Profile::Keys | Profile::Readers);
        if is_key_profile
            && self.client_rng.chance(600)
            && let Some(key) = self.clients[at].knowledge.keys_to_fill.pop()
        {
            let (value, when) = (name("v", self.checks.history.next_id()), When::Version(0));
            return Some(Op::Set(Set { key, value, when, expiry: Expiry::Never, get: false }));
        }
        match profile {
            Profile::Keys => Some(self.next_key_op()),
            Profile::Readers if self.client_rng.chance(900) => Some(self.next_read()),
            Profile::Readers => Some(self.next_key_op()),
            Profile::Locks => Some(self.next_lock_op(at)),
            Profile::Queues => Some(self.next_queue_op(at)),
            Profile::Ordered => Some(self.next_ordered_op(at)),
            Profile::Turns => Some(self.next_turn_op(at)),
            Profile::Redrives => self.next_redrive_op(at),
            Profile::Workers => Some(self.next_work_op(at)),
            Profile::Expiring => Some(self.next_expiring_op()),
            Profile::Ambiguous => {
                let key = name("r", self.client_rng.below(REGISTERS));
                Some(match self.client_rng.below(5) {
                    0 | 1 => Op::Get(key),
                    2 | 3 => self.next_ambiguous_op(&key),
                    _ => self.next_set(key),
                })
            }
            Profile::Mixed | Profile::Auditor => None,
        }
    }

    fn next_read(&mut self) -> Op {
        let id = self.checks.history.next_id();
        match self.client_rng.below(7) {
            6 => self.next_fill(),
            0 => Op::Get(name("n", self.client_rng.below(COUNTERS))),
            1 => Op::Get(name("t", id.saturating_sub(self.client_rng.below(60)))),
            _ => Op::Get(name("r", self.client_rng.below(REGISTERS))),
        }
    }

    fn next_key_op(&mut self) -> Op {
        let id = self.checks.history.next_id();
        if self.client_rng.chance(8) {
            return Op::FlushAll;
        }
        let key = name("r", self.client_rng.below(REGISTERS));
        match self.client_rng.below(37) {
            30..=32 => self.next_fill(),
            34..=36 => self.next_ambiguous_op(&key),
            33 => {
                let filled = self.client_rng.below(FILLED);
                Op::Del(vec![name("rf", filled), format!("{{rf{filled}}}{id}").into()])
            }
            24 => Op::Append(Append { key, value: format!("+{id}").into() }),
            25 => {
                let other = name("r", self.client_rng.below(REGISTERS));
                let mut pairs = vec![(key.clone(), name("v", id))];
                if other != key {
                    pairs.push((other, name("w", id)));
                }
                Op::MSet(MSet { pairs, absent: false })
            }
            26..=29 => self.next_pair_op(),
            0..=5 => Op::Get(key),
            6..=12 => self.next_set(key),
            13 | 14 => {
                let extra_key = format!("{{{}}}{id}", String::from_utf8_lossy(&key));
                let mut keys = vec![key, extra_key.into()];
                if self.client_rng.chance(200) {
                    keys.push(name("r", self.client_rng.below(REGISTERS)));
                }
                Op::Del(keys)
            }
            15 => Op::Exists(vec![key]),
            16 => Op::Expire(Expire { key, ms: -i64::try_from(id).expect("small"), only: Only::Always }),
            17..=19 => {
                let by = i64::try_from(self.client_rng.below(1 << 30) << 16 | id & 0xffff).expect("small");
                Op::Incr(Incr { key: name("n", self.client_rng.below(COUNTERS)), by })
            }
            20 => Op::Get(name("n", self.client_rng.below(COUNTERS))),
            21 => {
                let (key, value) = (name("t", id), name("v", id));
                let ms = 50 + self.client_rng.below(3000);
                Op::Set(Set { key, value, when: When::Always, expiry: Expiry::After(ms), get: false })
            }
            22 => Op::Get(name("t", id.saturating_sub(self.client_rng.below(60)))),
            _ => Op::Ttl(Ttl { key: name("t", id.saturating_sub(self.client_rng.below(60))), millis: true }),
        }
    }

    /// Chooses a write whose reply may be the same whether the write has changed the key or not.
    fn next_ambiguous_op(&mut self, key: &Bytes) -> Op {
        let id = self.checks.history.next_id();
        // Each operation contains its own number, so that the checks can find it in the log. Some
        // commands have no argument for the number. They are sent in a transaction, with a second
        // command whose key contains the number.
        let with_extra_key = |op: Op| {
            let extra_key = Op::GetDel(format!("{{{}}}{id}", String::from_utf8_lossy(key)).into());
            Op::Multi(Multi { watched: Vec::new(), commands: Commands(vec![op, extra_key]) }.into())
        };
        let get_ex = |expiry| Op::GetEx(GetEx { key: key.clone(), expiry });
        let set_range = |offset, value| Op::SetRange(SetRange { key: key.clone(), offset, value });
        match self.client_rng.below(6) {
            0 => set_range(id, Bytes::new()),
            1 => set_range(self.client_rng.below(20), format!("={id}=").into()),
            2 => get_ex(Expiry::After(LONG_TTL_MS + id)),
            3 => with_extra_key(get_ex(Expiry::Never)),
            4 => with_extra_key(Op::Persist(key.clone())),
            _ => {
                let (value, when) = (name("v", id), When::Absent);
                Op::Set(Set { key: key.clone(), value, when, expiry: Expiry::Never, get: true })
            }
        }
    }

    /// Chooses a SET of a key that expires soon, or a read of a key that was set recently.
    fn next_expiring_op(&mut self) -> Op {
        // The key is one of the last three that were set. So several clients read the same key at
        // about the time at which it expires.
        let keys = self.checks.history.records().iter().rev().filter_map(|record| match &record.op {
            Op::Set(set) => Some(set.key.clone()),
            _ => None,
        });
        let recent_key = keys.take(3).nth(usize::try_from(self.client_rng.below(3)).expect("small"));
        match (self.client_rng.below(20), recent_key) {
            (0, _) | (_, None) => {
                let id = self.checks.history.next_id();
                let (key, value) = (name("t", id), name("v", id));
                let expiry = Expiry::After(2 + self.client_rng.below(300));
                Op::Set(Set { key, value, when: When::Always, expiry, get: false })
            }
            (1..=4, Some(key)) => Op::Ttl(Ttl { key, millis: true }),
            (_, Some(key)) => Op::Get(key),
        }
    }

    fn next_fill(&mut self) -> Op {
        let key = name("rf", self.client_rng.below(FILLED));
        Op::FillV(FillV { key, ms: 50 + self.client_rng.below(1000) })
    }

    fn next_pair_op(&mut self) -> Op {
        let id = self.checks.history.next_id();
        let [first, second] = PAIR.map(Bytes::from);
        let get = |key: &Bytes| Op::Get(key.clone());
        let set = |key: &Bytes| {
            let (key, value) = (key.clone(), name("v", id));
            Op::Set(Set { key, value, when: When::Always, expiry: Expiry::Never, get: false })
        };
        let append = |key: &Bytes| Op::Append(Append { key: key.clone(), value: format!("+{id}").into() });
        let commands = match self.client_rng.below(6) {
            0 => return get(&first),
            1 => return get(&second),
            2 => vec![get(&first), get(&second)],
            3 => vec![set(&first), Op::GetDel(second.clone())],
            4 => vec![append(&second), set(&first)],
            _ => vec![set(&second), append(&first)],
        };
        let version = |key: &Bytes| self.checks.history.versions.get(key).copied().unwrap_or(0);
        let watched = match self.client_rng.below(3) {
            0 => vec![(first.clone(), version(&first))],
            1 => vec![(first.clone(), version(&first)), (second.clone(), version(&second))],
            _ => Vec::new(),
        };
        Op::Multi(Multi { watched, commands: Commands(commands) }.into())
    }

    fn next_set(&mut self, key: Bytes) -> Op {
        let id = self.checks.history.next_id();
        let version = self.checks.history.versions.get(&key).copied().unwrap_or(0);
        let when = match self.client_rng.below(8) {
            0 => When::Absent,
            1 => When::Present,
            2 => When::Version(0),
            3 | 4 => When::Version(version),
            _ => When::Always,
        };
        let expiry = if self.client_rng.chance(200) { Expiry::Keep } else { Expiry::Never };
        Op::Set(Set { key, value: name("v", id), when, expiry, get: self.client_rng.chance(250) })
    }

    fn next_lock_op(&mut self, at: usize) -> Op {
        let id = self.checks.history.next_id();
        let rng = &mut self.client_rng;
        let ordered = self.clients[at].ordered;
        let knowledge = &mut self.clients[at].knowledge;
        let fenced_permille = if self.plan.only_profile == Some(Profile::Locks) { 850 } else { 400 };
        if self.plan.fenced && rng.chance(fenced_permille) {
            return fenced_op(rng, knowledge, id);
        }
        if !knowledge.held.is_empty() && rng.chance(650) {
            let held = knowledge.held[rng.index(knowledge.held.len())].clone();
            let token = rng.chance(900).then_some(held.token);
            match rng.below(10) {
                0..=5 => {
                    knowledge.held.retain(|other| (&other.name, &other.owner) != (&held.name, &held.owner));
                    return Op::Unlock(Unlock { name: held.name, owner: held.owner, token });
                }
                6 | 7 => {
                    let ttl = rng.below(4) * 1000 + 100 + id % 900;
                    return Op::Renew(Renew { name: held.name, owner: held.owner, token, ttl });
                }
                8 if held.mode == LockMode::Exclusive => {
                    return Op::Downgrade(Downgrade { name: held.name, token: held.token });
                }
                8 => {
                    let wait = rng.pick(&[0, 1000, 5000]);
                    let ttl = rng.below(4) * 1000 + 100 + id % 900;
                    return Op::Lock(Lock {
                        name: held.name,
                        mode: LockMode::Exclusive,
                        owner: held.owner,
                        ttl,
                        wait,
                        notify: false,
                    });
                }
                _ => {}
            }
        }
        if rng.chance(80) {
            return Op::LockInfo(name("l", rng.below(LOCKS)));
        }
        if knowledge.held.iter().all(|held| held.owner != knowledge.owner) {
            // The client holds no lock under its current owner name, so it may choose a new name
            // now. Without a name, locks belong to the connection. A client with a session always
            // uses a name, because it continues its session on other connections.
            knowledge.sections += 1;
            knowledge.owner =
                (!ordered || rng.chance(500)).then(|| format!("o{at}.{}", knowledge.sections).into());
        }
        if let Some(owner) = knowledge.owner.clone().filter(|_| rng.chance(80)) {
            return Op::KeepAlive(KeepAlive { ttl: 1000 + id % 900, owners: vec![owner] });
        }
        let (name, owner) = (name("l", rng.below(LOCKS)), knowledge.owner.clone());
        let mode = match rng.below(10) {
            0..=4 => LockMode::Exclusive,
            5 | 6 => LockMode::Shared,
            _ => LockMode::Slots(2),
        };
        let notify = rng.chance(300);
        let owned_by_connection_permille = if self.plan.disconnects { 600 } else { 250 };
        if owner.is_none() && rng.chance(owned_by_connection_permille) {
            // This lock belongs to the connection. Its lease is longer than the run, so if the end
            // of the connection does not release the lock, the checks notice this.
            return Op::Lock(Lock { name, mode, owner, ttl: DURATION_MAX, wait: 300 + id % 6000, notify });
        }
        let wait = rng.pick(&[0, 300, 2000, 6000]);
        let wait = if wait == 0 { 0 } else { wait + rng.below(500) };
        let ttl = rng.pick(&[0, 1, 3, 8]) * 1000 + 100 + id % 900;
        Op::Lock(Lock { name, mode, owner, ttl, wait, notify })
    }

    fn next_queue_op(&mut self, at: usize) -> Op {
        let id = self.checks.history.next_id();
        let rng = &mut self.client_rng;
        let knowledge = &mut self.clients[at].knowledge;
        let topic = name("q", rng.below(TOPICS));
        if !knowledge.received.is_empty() && rng.chance(600) {
            let (topic, message, attempt) =
                knowledge.received.swap_remove(rng.index(knowledge.received.len()));
            let receipt = Receipt { id: message, attempt: Some(attempt) };
            if rng.chance(800) {
                let attempt = rng.chance(800).then_some(attempt);
                return Op::Ack(Ack { topic, group: None, receipts: vec![Receipt { id: message, attempt }] });
            }
            let delay = Some(rng.below(3) * 1000 + id % 900);
            return Op::Nack(Nack {
                delay,
                dead: rng.chance(150),
                keep: rng.chance(100),
                ..Nack::new(topic, receipt)
            });
        }
        match rng.below(20) {
            0..=8 => {
                if !knowledge.published.is_empty() && rng.chance(250) {
                    return Op::Pub(knowledge.published[rng.index(knowledge.published.len())].clone().into());
                }
                let publisher_id = rng.chance(400).then(|| name("d", id));
                let start = if rng.chance(200) { Start::After(1 + rng.below(2000)) } else { Start::Now };
                let op = Pub { id: publisher_id, start, ..Pub::new(topic, name("m", id)) };
                if op.id.is_some() {
                    knowledge.published.push(op.clone());
                }
                Op::Pub(op.into())
            }
            9..=14 => Op::Fetch(Fetch {
                topic: if rng.chance(100) { Bytes::from_static(DEAD_TOPIC) } else { topic },
                group: None,
                detached: rng.chance(100),
                count: u32::try_from(1 + rng.below(4)).expect("small"),
                block: if rng.chance(400) { rng.below(2000) } else { 0 },
                lease: Some(rng.below(3) * 1000 + 100 + id % 900),
            }),
            15 | 16 if !knowledge.subscribed.contains(&topic) => {
                knowledge.subscribed.push(topic.clone());
                Op::Sub(Sub {
                    topic,
                    group: None,
                    prefetch: PREFETCH,
                    lease: Some(rng.below(3) * 1000 + 100 + id % 900),
                })
            }
            17 if !knowledge.subscribed.is_empty() => {
                let topic = knowledge.subscribed.swap_remove(rng.index(knowledge.subscribed.len()));
                Op::Unsub(Group { topic, group: None })
            }
            18 => {
                let max_deliver = Some(u32::try_from(2 + rng.below(4)).expect("small"));
                let own = || Bytes::from([&topic[..], DEAD_LETTERS].concat());
                let dlq = match rng.below(4) {
                    0 => None,
                    1 => Some(own()),
                    _ => Some(Bytes::from_static(DEAD_TOPIC)),
                };
                let dlq = dlq.filter(|_| topic == name("q", 0));
                Op::QSet(
                    QSet { topic, lease: Some(1000 + id % 900), max_deliver, dlq, ..QSet::default() }.into(),
                )
            }
            _ => Op::QInfo(topic),
        }
    }

    /// Chooses the next operation of a worker: it publishes, fetches or completes a job, or
    /// acquires a lock. If the outcome of a transaction is unknown, the worker may send the same
    /// transaction again.
    fn next_work_op(&mut self, at: usize) -> Op {
        let id = self.checks.history.next_id();
        let rng = &mut self.client_rng;
        let knowledge = &mut self.clients[at].knowledge;
        if !knowledge.steps.is_empty() && rng.chance(300) {
            return knowledge.steps[rng.index(knowledge.steps.len())].clone();
        }
        if !knowledge.jobs.is_empty() && rng.chance(700) {
            let job = knowledge.jobs.swap_remove(rng.index(knowledge.jobs.len()));
            let step = job_transaction(job, knowledge.held.iter().find(|held| held.name == WORK_LOCK));
            knowledge.steps.push(step.clone());
            return step;
        }
        match rng.below(8) {
            0..=3 => {
                let (topic, body) = (Bytes::from_static(JOBS), name("j", id));
                Op::Pub(Pub::new(topic, body).into())
            }
            4 => {
                let (name, owner) = (Bytes::from_static(WORK_LOCK), Some(format!("w{at}.{id}").into()));
                Op::Lock(Lock {
                    name,
                    mode: LockMode::Exclusive,
                    owner,
                    ttl: 1000 + id % 900,
                    wait: 0,
                    notify: false,
                })
            }
            _ => Op::Fetch(Fetch {
                topic: Bytes::from_static(JOBS),
                group: None,
                detached: false,
                count: u32::try_from(1 + rng.below(3)).expect("small"),
                block: if rng.chance(300) { rng.below(1000) } else { 0 },
                lease: Some(rng.below(3) * 1000 + 100 + id % 900),
            }),
        }
    }

    /// Updates what a client knows of its locks, messages and jobs, from the reply to an operation.
    pub fn learn_from_reply(&mut self, at: usize, id: u64) {
        let record = self.checks.history.get(id);
        let (op, Some(reply)) = (record.op.clone(), record.reply().cloned()) else { return };
        let knowledge = &mut self.clients[at].knowledge;
        match (op, reply) {
            (Op::Lock(lock), Reply::Int(token)) => {
                knowledge.held.retain(|held| (&held.name, &held.owner) != (&lock.name, &lock.owner));
                let token = u64::try_from(token).unwrap_or(0);
                knowledge.held.push(Held { name: lock.name, owner: lock.owner, token, mode: lock.mode });
            }
            (Op::Downgrade(downgrade), Reply::Int(token)) => {
                let is_same =
                    |held: &&mut Held| (&held.name, held.token) == (&downgrade.name, downgrade.token);
                if let Some(held) = knowledge.held.iter_mut().find(is_same) {
                    (held.token, held.mode) = (u64::try_from(token).unwrap_or(0), LockMode::Shared);
                }
            }
            (Op::FillV(fill), Reply::Array(fields)) if fields.last() == Some(&Reply::Int(1)) => {
                knowledge.keys_to_fill.push(fill.key);
            }
            (Op::Renew(renew), Reply::Nil) => {
                knowledge.held.retain(|held| (&held.name, &held.owner) != (&renew.name, &renew.owner));
            }
            (op @ Op::Multi(_), _) => {
                knowledge.steps.retain(|step| *step != op);
                knowledge.held.retain(|held| held.name != WORK_LOCK);
            }
            (Op::Fetch(fetch), Reply::Array(messages)) if fetch.topic == JOBS => {
                knowledge.jobs.extend(messages.iter().filter_map(message_of));
            }
            (Op::Fetch(fetch), Reply::Array(messages)) if fetch.topic == ORDERED => {
                let received = messages.iter().filter_map(message_of);
                let received = received.map(|(id, attempt, _)| (fetch.group.clone(), id, attempt));
                knowledge.received_in_groups.extend(received);
            }
            (Op::QSet(op), Reply::Status(_)) if op.topic == TURNS => {
                knowledge.received_in_turns.get_or_insert_default();
            }
            (Op::Fetch(fetch), Reply::Array(messages)) if fetch.topic == TURNS => {
                let received = messages.iter().filter_map(message_of).map(|(id, attempt, _)| (id, attempt));
                knowledge.received_in_turns.get_or_insert_default().extend(received);
            }
            (Op::Fetch(fetch), Reply::Array(messages)) => {
                for (message, attempt, _) in messages.iter().filter_map(message_of) {
                    knowledge.received.push((fetch.topic.clone(), message, attempt));
                }
            }
            _ => {}
        }
    }

    /// Called when a client receives a message of a subscription, or the notification that it has
    /// lost a lock. Updates what the client knows, and records the message for the checks.
    pub fn receive_push(&mut self, at: usize, push: Push) {
        match push {
            Push::Message(Delivery { topic, id, attempt, body, .. }) if topic == ORDERED => {
                let conn = self.clients[at].conn.expect("a push arrives on a connection");
                self.checks.ordered_pushes.push(message_order::Push {
                    time: self.time,
                    conn,
                    id,
                    attempt,
                    body,
                });
                self.clients[at].knowledge.received_in_groups.push((None, id, attempt));
            }
            Push::Message(Delivery { topic, id, attempt, body, .. }) => {
                self.checks.deliveries.push((self.time, topic.clone(), id, attempt, body));
                self.clients[at].knowledge.pushes.push((topic.clone(), id, attempt));
                self.clients[at].knowledge.received.push((topic, id, attempt));
            }
            Push::Live(delivery) => {
                let conn = self.clients[at].conn.expect("a push arrives on a connection");
                self.checks.live_message_received(self.time, conn, &delivery);
            }
            Push::Ended(_) => panic!("this workload deletes no groups"),
            Push::Lost(lock) => {
                self.clients[at]
                    .knowledge
                    .held
                    .retain(|held| held.name != lock.name || held.token != lock.token);
                self.checks.lost_locks.push((self.time, lock));
            }
        }
    }
}

/// Chooses a write with the fencing token of a lock that the client probably holds, or a read of a
/// key that clients write with fencing tokens.
fn fenced_op(rng: &mut Rng, knowledge: &Knowledge, id: u64) -> Op {
    if knowledge.held.is_empty() || rng.chance(300) {
        return Op::Get(fenced_key(&name("l", rng.below(LOCKS))));
    }
    let held = &knowledge.held[rng.index(knowledge.held.len())];
    let fence = Fence { lock: held.name.clone(), token: held.token };
    let (key, value) = (fenced_key(&held.name), name("v", id));
    let set = Set { key, value, when: When::Always, expiry: Expiry::Never, get: rng.chance(200) };
    Op::FencedSet(FencedSet { fence, set })
}

/// Returns the transaction that completes a job. If the worker holds the lock `WORK_LOCK`, the
/// transaction also writes a key with the fencing token, and releases the lock.
fn job_transaction((id, attempt, body): (u64, u32, Bytes), held: Option<&Held>) -> Op {
    let receipts = vec![Receipt { id, attempt: Some(attempt) }];
    let mut commands = vec![
        Op::Incr(Incr { key: Bytes::from_static(STEPS), by: 1 }),
        Op::Pub(Pub::new(DONE, body.clone()).into()),
        Op::Ack(Ack { topic: Bytes::from_static(JOBS), group: None, receipts }),
    ];
    if let Some(Held { name, owner, token, .. }) = held.cloned() {
        let (key, fence) = (fenced_key(&name), Fence { lock: name.clone(), token });
        let set = Set { key, value: body, when: When::Always, expiry: Expiry::Never, get: false };
        commands.push(Op::FencedSet(FencedSet { fence, set }));
        commands.push(Op::Unlock(Unlock { name, owner, token: Some(token) }));
    }
    Op::Multi(Multi { watched: Vec::new(), commands: Commands(commands) }.into())
}

/// Returns the ID, the attempt and the body of one message in the reply to a FETCH.
#[must_use]
pub fn message_of(reply: &Reply) -> Option<(u64, u32, Bytes)> {
    let Reply::Array(fields) = reply else { return None };
    let [Reply::Int(id), Reply::Int(attempt), Reply::Bulk(body)] = &fields[..] else { return None };
    Some((Index::try_from(*id).ok()?, u32::try_from(*attempt).ok()?, body.clone()))
}
