//! The workload of workers, which complete each job in one transaction.

use bytes::Bytes;
use quorate_harness::rng::Rng;
use quorate_protocol::op::{
    Ack, Commands, Expiry, Fence, FencedSet, Fetch, Incr, Lock, LockMode, Multi, Op, Pub, Receipt, Set,
    Unlock, When,
};
use quorate_protocol::wire::Added;

use super::knowledge::{Held, Knowledge};
use super::names::{DONE, JOBS, STEPS, WORK_LOCK, fenced_key, name};

/// Chooses the next operation of a worker: it publishes, fetches or completes a job, or
/// acquires a lock. If the outcome of a transaction is unknown, the worker may send the same
/// transaction again.
pub(super) fn next_op(rng: &mut Rng, knowledge: &mut Knowledge, id: u64, client: usize) -> Op {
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
            let (name, owner) = (Bytes::from_static(WORK_LOCK), Some(format!("w{client}.{id}").into()));
            Op::Lock(Lock {
                name,
                mode: LockMode::Exclusive,
                owner,
                ttl: 1000 + id % 900,
                wait: 0,
                notify: false,
                standby: false,
                within: Vec::new(),
            })
        }
        _ => Op::Fetch(Fetch {
            topic: Bytes::from_static(JOBS),
            group: None,
            detached: false,
            count: u32::try_from(1 + rng.below(3)).expect("small"),
            block: if rng.chance(300) { rng.below(1000) } else { 0 },
            lease: Some(rng.below(3) * 1000 + 100 + id % 900),
            worker: Added(None),
            full: false,
            isolates: false,
        }),
    }
}

/// Returns the transaction that completes a job. If the worker holds the lock `WORK_LOCK`, the
/// transaction also writes a key with the fencing token, and releases the lock.
fn job_transaction((id, attempt, body): (u64, u32, Bytes), held: Option<&Held>) -> Op {
    let receipts = vec![Receipt { id, attempt: Some(attempt) }];
    let mut commands = vec![
        Op::Incr(Incr { key: Bytes::from_static(STEPS), by: 1 }),
        Op::Pub(Pub::new(DONE, body.clone()).into()),
        Op::Ack(Ack::new(Bytes::from_static(JOBS), None, receipts)),
    ];
    if let Some(Held { name, owner, token, .. }) = held.cloned() {
        let (key, fence) = (fenced_key(&name), Fence { lock: name.clone(), token });
        let set = Set { key, value: body, when: When::Always, expiry: Expiry::Never, get: false };
        commands.push(Op::FencedSet(FencedSet { fence: fence.into(), set }));
        commands.push(Op::Unlock(Unlock { name, owner, token: Some(token) }));
    }
    Op::Multi(Multi { watched: Vec::new(), commands: Commands(commands) }.into())
}
