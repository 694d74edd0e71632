//! Fills the cluster, and checks after each step that it still has what it was filled with.

use quorate_harness::metrics::metric;
use quorate_harness::millis;
use quorate_harness::rng::Rng;

use super::backlog::{self, MAILS, ORDERS, topic};
use super::mix::{self, Batch, DEAD_LETTERS, FAILING, FINISHED, NAMES, SLEEPERS, TENANTS, Writer};
use super::operator::Operator;
use super::plan::{FOUNDERS, Fill, Kind, MIB};
use super::rules::Rule;
use super::session::{Session, error_of, words};
use crate::soak::faults::wait;

/// What a half-full node has of the room of an empty one. It is a little more than half, because a
/// node that counts its data twice must then be full.
const HALF_PERCENT: u64 = 55;
/// The cluster is full after so many batches got `-OOM`. The first ones can be the effect of a
/// snapshot.
const REFUSALS_WHEN_FULL: u32 = 40;
const PAUSE_AFTER_REFUSAL_MS: u64 = 50;
const SAMPLES_MAX: usize = 500;
const TOPICS: [&str; 8] = [ORDERS, MAILS, NAMES, TENANTS, SLEEPERS, FAILING, DEAD_LETTERS, FINISHED];

struct Aging {
    session: Session,
    rng: Rng,
    /// The estimated memory of each kind of the plan.
    kind_bytes: Vec<u64>,
    half_bytes: u64,
    backlog_bytes: u64,
    refusals: u32,
}

impl Aging {
    fn memory_bytes(&self) -> u64 {
        self.kind_bytes.iter().sum()
    }

    /// Writes a batch of the kind that is furthest behind its share.
    fn write_batch(&mut self, operator: &mut Operator<'_>, shard: u16) {
        let plan = operator.plan;
        // Locks may also take the reserve, so other kinds fill the second half.
        let is_wanted =
            |at: &usize| plan.kinds[*at].0 != Kind::Locks || self.memory_bytes() < self.half_bytes;
        let wanted = (0..plan.kinds.len()).filter(is_wanted);
        let at = wanted.min_by_key(|at| self.kind_bytes[*at] / plan.kinds[*at].1).unwrap_or(0);
        let Self { session, rng, .. } = self;
        let writer = Writer { session, rng, shard, shards: plan.shards, batch: Batch::default() };
        let batch = writer.write(plan.kinds[at].0);
        self.kind_bytes[at] += batch.memory_bytes;
        if let Some(sample) = batch.sample {
            operator.samples.push(sample);
            if operator.samples.len() > SAMPLES_MAX {
                operator.samples.swap_remove(self.rng.index(SAMPLES_MAX));
            }
        }
        if let Some(refusal) = batch.refusal {
            self.refusals += u32::from(refusal.starts_with("OOM"));
            wait(PAUSE_AFTER_REFUSAL_MS);
        }
    }

    fn is_full(&self) -> bool {
        self.refusals >= REFUSALS_WHEN_FULL
    }
}

pub(super) fn age(operator: &mut Operator<'_>) -> Result<(), String> {
    let plan = operator.plan;
    let mut session = operator.session();
    for command in (0..plan.shards).flat_map(|shard| mix::settings(shard, plan.shards)) {
        session.ask(command)?;
    }
    operator.overwrite_keys(0)?;
    let half_bytes = metric(&operator.soak.cluster, 1, "quorate_memory_free_bytes") * HALF_PERCENT / 100;
    let mut aging = Aging {
        session,
        rng: Rng::new(plan.seed, 3),
        kind_bytes: vec![0; plan.kinds.len()],
        half_bytes,
        backlog_bytes: 0,
        refusals: 0,
    };
    let mut progress_at_ms = millis();
    loop {
        operator.restart_ended_nodes();
        let before_bytes = aging.memory_bytes() + aging.backlog_bytes;
        let shard = u16::try_from(aging.rng.below(plan.shards.into())).expect("a shard");
        // The backlogs are complete when the memory is half full, so that they are mixed with the
        // other messages.
        let wants_memory = match plan.fill {
            Fill::Empty => false,
            Fill::Half => aging.memory_bytes() < half_bytes,
            Fill::Full => true,
        };
        let due_bytes = (aging.memory_bytes() * 1024 / half_bytes).min(1024) * plan.backlog_bytes / 1024;
        if aging.backlog_bytes < due_bytes {
            aging.backlog_bytes += backlog::publish(&mut aging.session, shard, plan.shards, &mut aging.rng);
        } else if wants_memory && !aging.is_full() {
            aging.write_batch(operator, shard);
        } else {
            break;
        }
        if aging.memory_bytes() + aging.backlog_bytes > before_bytes {
            progress_at_ms = millis();
        } else if millis() > progress_at_ms + plan.patience_ms() {
            return Err(format!("the cluster takes no data after {} MiB", before_bytes / MIB));
        }
    }
    aging.session.close();
    operator.settle()?;
    take_inventory(operator)?;
    let used = FOUNDERS.map(|node| metric(&operator.soak.cluster, node, "quorate_memory_used_bytes") / MIB);
    let files = FOUNDERS.map(|node| operator.machines.of(node).data_bytes() / MIB);
    println!("  the nodes use {used:?} MiB of memory, and have {files:?} MiB of snapshots and messages");
    Ok(())
}

/// Adds inboxes and results, which the release before an upgrade could not store.
pub(super) fn add_new_state(operator: &mut Operator<'_>) -> Result<(), String> {
    verify(operator)?;
    let mut session = operator.session();
    let mut rng = Rng::new(operator.plan.seed, 4);
    for kind in [Kind::Events, Kind::SleepingJobs] {
        let writer = Writer {
            session: &mut session,
            rng: &mut rng,
            shard: 0,
            shards: operator.plan.shards,
            batch: Batch::default(),
        };
        operator.samples.extend(writer.write(kind).sample);
    }
    session.close();
    take_inventory(operator)
}

/// Notes the number of keys, and of the messages and names of each topic.
pub(super) fn take_inventory(operator: &mut Operator<'_>) -> Result<(), String> {
    operator.inventory = inventory(&mut operator.session(), operator.plan.shards)?;
    Ok(())
}

fn inventory(session: &mut Session, shards: u16) -> Result<Vec<String>, String> {
    let mut lines = vec![format!("{} keys", session.ask(words!["DBSIZE"])?.text())];
    for shard in 0..shards {
        for topic in TOPICS.map(|name| topic(name, shard, shards)) {
            let (messages, names) = (session.count(&topic, "messages")?, session.count(&topic, "ids")?);
            lines.push(format!("{messages} messages and {names} names in {topic}"));
        }
    }
    Ok(lines)
}

/// Checks the inventory and the samples.
pub(super) fn verify(operator: &mut Operator<'_>) -> Result<(), String> {
    let mut session = operator.session();
    let present = operator.retry(|operator| inventory(&mut session, operator.plan.shards))?;
    for (had, has) in operator.inventory.iter().zip(&present).filter(|(had, has)| had != has) {
        operator.findings.add(Rule::Data, &format!("the cluster had {had}, and now has {has}"));
    }
    operator.inventory = present;
    let reads = Vec::from_iter(operator.samples.iter().map(|sample| sample.read.clone()));
    let replies = operator.retry(|_| {
        let replies = session.send(&reads);
        replies.iter().find_map(error_of).map(str::to_owned).map_or(Ok(replies), Err)
    })?;
    let wrong = operator.samples.iter().zip(replies).filter(|(sample, reply)| !sample.matches(reply)).count();
    if wrong > 0 {
        operator.findings.add(Rule::Data, &format!("{wrong} of {} sampled values have changed", reads.len()));
    }
    Ok(())
}

/// Deletes the keys and topics, so that a full cluster has room again.
pub(super) fn delete_all(operator: &mut Operator<'_>) -> Result<(), String> {
    let (mut session, shards) = (operator.session(), operator.plan.shards);
    operator.retry(|_| session.ask(words!["FLUSHDB"]))?;
    for topic in (0..shards).flat_map(|shard| TOPICS.map(|name| topic(name, shard, shards))) {
        operator.retry(|_| session.ask(words!["QDEL", topic]))?;
    }
    operator.samples.clear();
    take_inventory(operator)
}
