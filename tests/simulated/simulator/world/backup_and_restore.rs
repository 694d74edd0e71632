//! A simulated backup of the running cluster, from which a second cluster is restored.
//!
//! The backup follows the steps of `quorate snapshot save`: it copies one snapshot of every shard,
//! while clients send requests and nodes fail. At the end of the run, a second cluster starts from
//! these copies, as after `quorate-server restore`. The second cluster has no faults.
//!
//! Properties:
//! - A snapshot equals the state that the replicas of its shard had after the last log entry that
//!   the snapshot covers.
//! - If a PUB was answered before the backup began, the restored cluster has its message exactly
//!   once. The only exception is a message that a consumer may have acknowledged before the backup
//!   ended.
//! - The restored cluster has no message that a consumer acknowledged before the backup began.
//! - If a publisher has given an ID to a message (PUB … ID), and sends the message again, the
//!   restored cluster recognizes the ID and does not store the message twice.
//! - If the time since the backup counts, delayed messages are ready at once.
//! - The restored cluster moves dead letters to another topic, as the first cluster did.
//! - In the restored cluster, each key has a value that it had in the first cluster at some time
//!   during the backup. To check this, `linearizable_keys.rs` treats the restored values as replies
//!   to reads during the backup.
//! - The fencing tokens, versions and message IDs that the restored cluster assigns are higher than
//!   all that the first cluster assigned. Those of a second restore are higher still.
//! - `quorate-server salvage` computes from the disks of all nodes a state that the replicas had.
//!
//! Subtlety: a node may replace a snapshot by a newer one before the backup has copied it. The
//! backup then copies the newer one. So the copies can come from different times and nodes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_engine::backup_restore::salvage::{Directory, salvage};
use quorate_engine::backup_restore::{count_elapsed_time, holds, ignore_elapsed_time, record, restore_shard};
use quorate_engine::journal::{File, Io, found_with};
use quorate_engine::snapshot::{Loader, Writer};
use quorate_engine::state::inventory::Inventory;
use quorate_protocol::id::{Boot, Index, ShardId};
use quorate_protocol::op::{Ack, Expiry, FillV, Lock, LockMode, Nack, Op, Pub, QSet, Receipt, Set, When};
use quorate_protocol::reply::Reply;

use super::World;
use crate::check::deletions::check_restore;
use crate::check::verdicts::Verdict;
use crate::clock::START_UNIX_MS;
use crate::history::{Outcome, Record, message_of};
use crate::parts::backup::{Backup, Parts};
use crate::parts::event::Event;
use crate::workload::names::{
    COUNTERS, DEAD_TOPIC, FILLED, LOCKS, ORDERED, PAIR, REGISTERS, TURNS, fenced_key, name,
};
use crate::workload::redrives::REDRIVEN;

/// The leases and delays of all messages in the backup are shorter than this. So after this time,
/// the checks can fetch every message from the restored cluster.
const DELAYS_END_US: u64 = 14_000_000;
/// The restored cluster is ready after this time.
const START_US: u64 = 2_000_000;
/// Without faults, an entry is applied within this time after a node has stored it.
const COMMIT_US: u64 = 2_000_000;
/// In half of the runs, the backup is this old, and this time counts.
const BACKUP_AGE_MS: u64 = 3_600_000;
/// For at least this time, a shard remembers the ID that a publisher gave to a message (PUB … ID),
/// so that it does not store the message twice. This is less than the real limit, to leave time for
/// the checks.
const ID_MEMORY_US: u64 = 60_000_000;
const GENERATION_MAX: u16 = 255;
/// The checks write this value to keys of the restored cluster, and publish it as a message.
const PROBE: &[u8] = b"probe";
/// The name of the property that this file checks, for the report of a violation.
const PROPERTY: &str = "backups contain acknowledged operations";

impl World {
    /// Schedules the backup, if the plan of this run contains one.
    pub fn schedule_backup(&mut self) {
        if let Some(at) = self.plan.backup {
            self.schedule(at, Event::Backup);
        }
    }

    /// Called repeatedly until the backup is complete. The first call begins the backup. Each call
    /// asks a random node to take new snapshots, which `copy_snapshots` then copies.
    pub fn backup_step(&mut self) {
        let (began, shards) = (self.time, self.plan.shards);
        let missing = || (0..shards).map(ShardId).collect();
        let begin = || Backup { began, missing: missing(), parts: Parts::new(), ended: None };
        let backup = self.backup.get_or_insert_with(begin);
        if backup.ended.is_none() {
            self.request_random_snapshot(true);
            let next = self.time + self.backup_client.rng.between(20_000..400_000);
            self.schedule(next, Event::Backup);
        }
    }

    /// Copies into the backup some of the snapshots that node `at` has just taken. The choice is
    /// random, so that the backup contains snapshots of several nodes.
    ///
    /// Copies nothing from a node whose disk the simulator has damaged. `quorate snapshot save`
    /// finds the damage by the checksums, and copies from another node.
    pub fn copy_snapshots(&mut self, at: usize, saved: &[(ShardId, Index)]) {
        let Some(backup) = self.backup.as_mut().filter(|backup| backup.ended.is_none()) else { return };
        if self.checks.may_be_damaged(at) {
            return;
        }
        for &(shard, index) in saved {
            let file = self.nodes[at].disk.bytes(File::Snapshot(shard, index)).map(Bytes::copy_from_slice);
            let Some(file) = file else { continue };
            if self.backup_client.rng.chance(500) && backup.missing.remove(&shard) {
                backup.parts.insert(shard, (index, file, self.nodes[at].disk.message_files(shard)));
            }
        }
        backup.ended = backup.missing.is_empty().then_some(self.time);
    }

    /// At the end of the run, starts a second cluster from the backup and checks its contents.
    /// Returns false if a check fails. Does nothing if the run has no backup.
    pub fn restore(&mut self) -> bool {
        let Some(backup) = self.backup.take() else { return true };
        let Some(ended) = backup.ended else { return self.record_verdict(PROPERTY, Verdict::Undecided) };
        self.checks.restored += 1;
        let published = self.published_with_ids(backup.began);
        let verdict = self.restore_from(&backup.parts).and_then(|mut other| {
            let complete = other.read_restored_cluster(&published);
            let violation = other.checks.violation.take();
            violation
                .map_or(Ok(()), |violation| Err(format!("{}: {}", violation.property, violation.text)))?;
            assert!(complete, "an incomplete audit has a violation");
            self.compare(&other, (backup.began, ended))?;
            // The highest generation leaves no room below 2^53 for the time.
            if self.generation() < GENERATION_MAX {
                let second = self.check_second_restore(&other, &backup.parts);
                self.checks.record_result("a second restore repeats no number", self.time, second);
            }
            Ok(())
        });
        self.record_verdict(PROPERTY, verdict.into()) && {
            let verdict = self.check_salvage(&backup.parts).unwrap_or_else(Verdict::Failed);
            self.record_verdict("salvage keeps all entries", verdict)
        }
    }

    /// Salvages each shard from the disks of all nodes. The result must be at least as new as the
    /// backup, and equal to the replicas at its index.
    fn check_salvage(&mut self, parts: &Parts) -> Result<Verdict, String> {
        let contents: Vec<_> = self.nodes.iter().map(|node| node.disk.contents()).collect();
        let mut directories: Vec<_> =
            contents.iter().filter_map(|one| Directory::read(one, false).ok()).collect();
        directories.iter_mut().for_each(|directory| directory.bug = self.plan.active_bug);
        // Salvage also applies the entries that the replicas have not applied yet.
        self.run_until(self.time + COMMIT_US);
        let mut verdict = Verdict::Passed;
        for (&shard, (saved, ..)) in parts {
            let salvaged = salvage(&directories, shard).map_err(|(_, why)| why.to_string())?;
            let salvaged = salvaged.ok_or_else(|| format!("salvage finds nothing of shard {}", shard.0))?;
            let (index, digest) = (salvaged.header.index, salvaged.state.digest());
            let had = self.checks.digest_at(shard, index).filter(|_| salvaged.losses.is_empty());
            if had.is_none() {
                verdict = Verdict::Undecided;
            }
            if index < *saved || had.is_some_and(|had| had != digest) {
                return Err(format!("salvage gives a wrong state of shard {} at entry {index}", shard.0));
            }
        }
        Ok(verdict)
    }

    /// Restores the backup again, just after the end of `first`, which was restored from it.
    fn check_second_restore(&mut self, first: &Self, parts: &Parts) -> Result<(), String> {
        let mut second = self.restore_from(parts)?;
        let later_ms = (first.time / 1000).cast_signed();
        second.nodes.iter_mut().for_each(|node| node.clock.set_wrong(later_ms));
        second.load_stopped = true;
        let is_running = second.run_until(START_US);
        let auditor = second.add_auditor();
        let probe = Op::Pub(Pub::new(name("q", 0), Bytes::from_static(PROBE)).into());
        if !(is_running
            && second.request_numbers(auditor)
            && second.request_until_reply(auditor, probe).is_some())
        {
            return Err(format!("the cluster fails: {:?}", second.checks.violation));
        }
        first.numbers_continue(&second)
    }

    fn generation(&self) -> u16 {
        [1, 2, GENERATION_MAX][(self.plan.seed % 3) as usize]
    }

    fn counts_elapsed_time(&self) -> bool {
        self.plan.seed % 2 == 1
    }

    pub(crate) fn restore_from(&mut self, parts: &Parts) -> Result<Self, String> {
        let mut other = Self::new(self.plan.for_restored_cluster(), 0);
        other.checks.is_restored = true;
        other.nodes.iter_mut().for_each(|node| node.clock.set_right());
        let generation = self.generation();
        for at in 0..other.nodes.len() {
            let meta = other.plan.meta(other.nodes[at].id, 0);
            let meta = quorate_engine::journal::Meta { boot: Boot::before(0), ..meta };
            let (mut ios, mut rows) = (Vec::new(), Vec::new());
            for (&shard, (index, file, messages)) in parts.iter().filter(|(shard, _)| holds(**shard, &meta)) {
                let failed = |why: &str| format!("the snapshot of shard {} cannot be read: {why}", shard.0);
                let mut loader = Loader::new(shard, *index, &meta);
                if !loader.feed(file).map_err(|why| failed(why.0))? {
                    return Err(failed("the file ends early"));
                }
                loader.load_messages(messages).map_err(|why| failed(why.0))?;
                let (header, mut state) = loader.into_state();
                if self.checks.digest_at(shard, *index) != Some(state.digest()) {
                    return Err(format!(
                        "the snapshot of shard {} differs from the replicas at entry {index}",
                        shard.0
                    ));
                }
                state.set_bug(self.plan.active_bug);
                let saved = state.inventory(&Inventory::default());
                let (header, mut state) = restore_shard(&header, state, &meta, generation).map_err(failed)?;
                // A wall clock of the first cluster may have jumped by years.
                ignore_elapsed_time(&mut state);
                if self.counts_elapsed_time() {
                    state.keys.set_clock(0);
                    count_elapsed_time(&header, &mut state, START_UNIX_MS - BACKUP_AGE_MS);
                }
                self.checks.record_result(
                    "a restore keeps all data",
                    self.time,
                    check_restore(&saved, &state.inventory(&saved)),
                );
                let mut writer = Writer::new(header.clone(), &mut state);
                let file = File::Snapshot(shard, header.index);
                while let Some((offset, bytes)) = writer.slice(&mut state) {
                    ios.push(Io::Write { file, offset, bytes });
                }
                ios.push(Io::Sync { file });
                for (&number, bytes) in messages {
                    let file = File::Messages(shard, number);
                    ios.extend([Io::Write { file, offset: 0, bytes: bytes.clone() }, Io::Sync { file }]);
                }
                rows.push((shard, record(&header)));
            }
            found_with(&meta, rows, &mut ios);
            ios.iter().for_each(|io| other.nodes[at].disk.perform(io));
        }
        Ok(other)
    }
}

/// Functions that send requests to the restored cluster, which is `self` here.
impl World {
    fn read_restored_cluster(&mut self, published: &[(Pub, Reply)]) -> bool {
        let delays_end = self.time + if self.counts_elapsed_time() { START_US } else { DELAYS_END_US };
        if !self.run_until(delays_end) {
            return false;
        }
        self.load_stopped = true;
        let auditor = self.add_auditor();
        keys().into_iter().all(|key| self.request_until_reply(auditor, Op::Get(key)).is_some())
            && published.iter().all(|(op, id)| self.republish(auditor, op, id))
            && self.request_numbers(auditor)
            && self.send_dead_letters(auditor)
            && self.empty_topics(auditor)
    }

    /// Publishes a message again, with the ID that its publisher gave to it (PUB … ID). The
    /// restored cluster must recognize this ID. So it must not store the message twice, but return
    /// the same reply as the first cluster.
    fn republish(&mut self, auditor: usize, op: &Pub, id: &Reply) -> bool {
        let Some(reply) = self.request_until_reply(auditor, Op::Pub(op.clone().into())) else { return false };
        if reply != *id {
            self.fail(
                "publishers' IDs are remembered",
                format!("{op:?} was answered with {id:?} and is now answered with {reply:?}"),
            );
        }
        reply == *id
    }

    /// Makes the restored cluster assign new numbers: acquires each lock and writes each key once.
    /// `numbers_continue` then checks that the new tokens and versions are higher than those of the
    /// first cluster.
    fn request_numbers(&mut self, auditor: usize) -> bool {
        let lock = |n| Lock {
            name: name("l", n),
            mode: LockMode::Exclusive,
            owner: None,
            ttl: 60_000,
            wait: 0,
            notify: false,
            standby: false,
            within: Vec::new(),
        };
        let set = |n| {
            let (key, value) = (name("r", n), Bytes::from_static(PROBE));
            Op::Set(Set { key, value, when: When::Always, expiry: Expiry::Never, get: false })
        };
        let version = |n| Op::FillV(FillV { key: name("r", n), ms: 1000 });
        let locks = (0..LOCKS).map(|n| Op::Lock(lock(n)));
        let ops = locks.chain((0..REGISTERS).flat_map(|n| [set(n), version(n)]));
        ops.collect::<Vec<_>>().into_iter().all(|op| self.request_until_reply(auditor, op).is_some())
    }

    /// Rejects all messages of topic `q0` in the restored cluster. They must become dead letters
    /// and move to another topic, where a later check looks for them.
    fn send_dead_letters(&mut self, auditor: usize) -> bool {
        let topic = name("q", 0);
        let dlq = Some(Bytes::from_static(DEAD_TOPIC));
        let qset = QSet { topic: topic.clone(), dlq, ..QSet::default() };
        let body = Bytes::from_static(PROBE);
        let probe = Pub::new(topic.clone(), body);
        if ![Op::QSet(qset.into()), Op::Pub(probe.into())]
            .into_iter()
            .all(|op| self.request_until_reply(auditor, op).is_some())
        {
            return false;
        }
        loop {
            let Some(reply) = self.fetch_rest(auditor, &topic, None) else { return false };
            let Reply::Array(messages) = reply else { break };
            for (id, attempt, _) in messages.iter().filter_map(message_of) {
                let receipt = Receipt { id, attempt: Some(attempt) };
                let nack = Nack { dead: true, ..Nack::new(topic.clone(), receipt) };
                if self.request_until_reply(auditor, Op::Nack(nack.into())).is_none() {
                    return false;
                }
            }
        }
        let arrived = self.time + 2_000_000;
        self.run_until(arrived)
    }

    /// Returns all GET requests that the restored cluster has answered, with their replies. They
    /// show which values the backup contained.
    fn values(&self) -> impl Iterator<Item = (&Op, &Reply)> {
        let answered =
            self.checks.history.records().iter().filter_map(|record| Some((record, record.reply()?)));
        answered
            .filter(|(record, _)| matches!(record.op, Op::Get(_)))
            .map(|(record, reply)| (&record.op, reply))
    }
}

fn keys() -> Vec<Bytes> {
    let kinds = [("r", REGISTERS), ("n", COUNTERS), ("rf", FILLED)];
    let names = kinds.into_iter().flat_map(|(kind, count)| (0..count).map(move |n| name(kind, n)));
    let fenced = (0..LOCKS).map(|n| fenced_key(&name("l", n)));
    names.chain(fenced).chain(PAIR.map(Bytes::from)).collect()
}

/// Comparisons of the first cluster (`self`) with the restored one (`other`).
impl World {
    fn compare(&mut self, other: &Self, (began, ended): (u64, u64)) -> Result<(), String> {
        self.numbers_continue(other)?;
        self.messages_are_complete(other, (began, ended))?;
        for (op, reply) in other.values() {
            let id = self.checks.history.next_id();
            let outcome = Outcome::Answered(reply.clone());
            let read = Record { invoked: began, ended, outcome, ..Record::new(id, usize::MAX, op.clone()) };
            self.checks.history.add(read);
        }
        Ok(())
    }

    /// Returns the bodies of all messages that consumers of the restored cluster have received and
    /// acknowledged. Returns an error if two of these messages have the same body, because the
    /// clients publish each body only once.
    fn restored_messages(&self) -> Result<BTreeSet<Bytes>, String> {
        let acked: BTreeSet<_> = self.acks().flat_map(|(_, op)| messages_of(op)).collect();
        let mut places: BTreeMap<Bytes, BTreeSet<Message>> = BTreeMap::new();
        for (topic, id, body) in fetched(self).filter(|(topic, id, _)| acked.contains(&(topic.clone(), *id)))
        {
            places.entry(body).or_default().insert((topic, id));
        }
        if let Some((body, places)) = places.iter().find(|(_, places)| places.len() > 1) {
            return Err(format!(
                "message {} is in several places: {places:?}",
                String::from_utf8_lossy(body)
            ));
        }
        Ok(places.into_keys().collect())
    }

    fn acks(&self) -> impl Iterator<Item = (&Record, &Ack)> {
        let records = self.checks.history.records().iter();
        records.filter_map(|record| match &record.op {
            Op::Ack(op) if is_checked(&op.topic) => Some((record, op)),
            _ => None,
        })
    }

    /// Returns up to five messages to which publishers gave an ID (PUB … ID), and the replies to
    /// their PUB commands. The messages were published before the backup began, but so recently
    /// that the restored cluster must still know their IDs.
    fn published_with_ids(&self, began: u64) -> Vec<(Pub, Reply)> {
        let records = self.checks.history.records().iter().rev();
        let recent = records.filter(|record| record.ended < began && record.invoked + ID_MEMORY_US > began);
        let with_id = recent.filter_map(|record| match (&record.op, record.reply()) {
            (Op::Pub(op), Some(id @ Reply::Int(_))) if op.id.is_some() => Some((Pub::clone(op), id.clone())),
            _ => None,
        });
        with_id.take(5).collect()
    }

    fn messages_are_complete(&self, other: &Self, (began, ended): (u64, u64)) -> Result<(), String> {
        let restored = other.restored_messages()?;
        if !restored.contains(PROBE) {
            return Err("a dead letter of the restored cluster is missing".to_owned());
        }
        let (mut acknowledged, mut maybe_acknowledged) = (BTreeSet::new(), BTreeSet::new());
        for (record, op) in self.acks() {
            if *record.reply().unwrap_or(&Reply::Nil) == Reply::int(op.receipts.len() as u64)
                && record.ended < began
            {
                acknowledged.extend(messages_of(op));
            }
            let never =
                record.reply() == Some(&Reply::Int(0)) || matches!(record.outcome, Outcome::Refused(_));
            if record.invoked <= ended && !never {
                maybe_acknowledged.extend(messages_of(op));
            }
        }
        let pushed = self.checks.deliveries.iter();
        let pushed = pushed.map(|(_, topic, id, _, body)| (topic.clone(), *id, body.clone()));
        let seen: Vec<(Message, Bytes)> =
            fetched(self).chain(pushed).map(|(topic, id, body)| ((topic, id), body)).collect();
        let bodies = |all: &BTreeSet<Message>| -> BTreeSet<&Bytes> {
            seen.iter().filter(|(message, _)| all.contains(message)).map(|(_, body)| body).collect()
        };
        if let Some(body) = bodies(&acknowledged).into_iter().find(|body| restored.contains(*body)) {
            let name = String::from_utf8_lossy(body);
            return Err(format!(
                "message {name} was acknowledged before the backup began, but the backup contains it"
            ));
        }
        let maybe_acknowledged_bodies = bodies(&maybe_acknowledged);
        for record in self.checks.history.records() {
            let Op::Pub(op) = &record.op else { continue };
            if !is_checked(&op.topic) {
                continue;
            }
            let before = record.succeeded() && record.ended < began;
            if before && !maybe_acknowledged_bodies.contains(&op.body) && !restored.contains(&op.body) {
                return Err(format!(
                    "{}, but the backup that began later does not contain it",
                    record.describe()
                ));
            }
        }
        Ok(())
    }

    fn numbers_continue(&self, other: &Self) -> Result<(), String> {
        let (mut old, mut new) = (BTreeMap::new(), BTreeMap::new());
        numbers(self).for_each(|(kind, number)| {
            _ = old.entry(kind).and_modify(|old: &mut u64| *old = number.max(*old)).or_insert(number)
        });
        numbers(other).for_each(|(kind, number)| {
            _ = new.entry(kind).and_modify(|new: &mut u64| *new = number.min(*new)).or_insert(number)
        });
        for (kind, number) in new {
            let highest = old.get(&kind).copied().unwrap_or(0);
            if number <= highest {
                return Err(format!(
                    "{kind}: the restored cluster assigned {number}, but the first cluster had already assigned {highest}"
                ));
            }
        }
        Ok(())
    }
}

/// Returns true if the messages of this topic are compared with those in the backup.
fn is_checked(topic: &[u8]) -> bool {
    topic != ORDERED && topic != TURNS && !topic.starts_with(REDRIVEN.as_bytes())
}

fn fetched(world: &World) -> impl Iterator<Item = (Bytes, u64, Bytes)> {
    let answered =
        world.checks.history.records().iter().filter_map(|record| match (&record.op, record.reply()) {
            (Op::Fetch(op), Some(Reply::Array(messages))) if is_checked(&op.topic) => {
                Some((op.topic.clone(), messages))
            }
            _ => None,
        });
    answered.flat_map(|(topic, messages)| {
        messages.iter().filter_map(message_of).map(move |(id, _, body)| (topic.clone(), id, body))
    })
}

/// A message: its topic and its ID.
type Message = (Bytes, u64);

fn messages_of(ack: &Ack) -> impl Iterator<Item = Message> {
    ack.receipts.iter().map(|receipt| (ack.topic.clone(), receipt.id))
}

/// Returns every token, version and message ID that a cluster has assigned, with a text that names
/// its kind, for example `token of l1`. Leaves out messages to which the publisher gave an ID (PUB
/// … ID) or a UNIQUE text: if such a message is published twice, the second reply repeats the old
/// number.
fn numbers(world: &World) -> impl Iterator<Item = (String, u64)> {
    let history = &world.checks.history;
    let text = |name: &Bytes| String::from_utf8_lossy(name).into_owned();
    let versions = history.versions.iter();
    let versions = versions.map(move |(key, version)| (format!("version of {}", text(key)), *version));
    let replies = history.records().iter().filter_map(move |record| {
        let (kind, number) = match (&record.op, record.reply()?) {
            (Op::Lock(op), Reply::Int(token)) => (format!("token of {}", text(&op.name)), token),
            (Op::Pub(op), Reply::Int(id)) if op.id.is_none() && op.unique.is_none() => {
                (format!("message of {}", text(&op.topic)), id)
            }
            (Op::FillV(op), Reply::Array(fields)) => match &fields[..] {
                [Reply::Bulk(_), Reply::Int(version), _] => {
                    (format!("version of {}", text(&op.key)), version)
                }
                _ => return None,
            },
            _ => return None,
        };
        Some((kind, u64::try_from(*number).expect("numbers are positive")))
    });
    versions.chain(replies)
}
