//! The workload of clients that acquire locks, and write keys with their fencing tokens.

use quorate_harness::rng::Rng;
use quorate_protocol::limits::DURATION_MAX;
use quorate_protocol::op::{
    Downgrade, Expiry, Fence, FencedSet, KeepAlive, Lock, LockMode, Op, Renew, Set, Unlock, When,
};

use super::knowledge::Knowledge;
use super::names::{LOCKS, fenced_key, name};

/// The circumstances on which a client's use of locks depends.
#[derive(Debug, Clone, Copy)]
pub struct Locking {
    /// The number of the client, which is a part of its owner names.
    pub client: usize,
    /// True if the client has no session, so that its locks may belong to its connection.
    pub is_ordered: bool,
    /// True if all clients of the run use only locks.
    pub is_only_profile: bool,
    /// True if holders also write keys with their fencing tokens.
    pub is_fenced: bool,
    /// True if connections end at random times.
    pub has_disconnects: bool,
}

pub(super) fn next_op(rng: &mut Rng, knowledge: &mut Knowledge, id: u64, locking: Locking) -> Op {
    let fenced_permille = if locking.is_only_profile { 850 } else { 400 };
    if locking.is_fenced && rng.chance(fenced_permille) {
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
                    standby: false,
                    within: Vec::new(),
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
        knowledge.owner = (!locking.is_ordered || rng.chance(500))
            .then(|| format!("o{}.{}", locking.client, knowledge.sections).into());
    }
    if let Some(owner) = knowledge.owner.clone().filter(|_| rng.chance(80)) {
        return Op::KeepAlive(KeepAlive { ttl: 1000 + id % 900, owners: vec![owner] });
    }
    new_request(rng, knowledge, id, locking)
}

fn new_request(rng: &mut Rng, knowledge: &Knowledge, id: u64, locking: Locking) -> Op {
    let (name, owner) = (name("l", rng.below(LOCKS)), knowledge.owner.clone());
    let mode = match rng.below(10) {
        0..=4 => LockMode::Exclusive,
        5 | 6 => LockMode::Shared,
        _ => LockMode::Slots(if locking.client.is_multiple_of(3) { 3 } else { 2 }),
    };
    let notify = rng.chance(300);
    if !knowledge.held.is_empty() && rng.chance(400) {
        // As in a library, a nested lock has its own owner. The outer ones may be lost by now.
        let outer = knowledge.held.iter().rev().take(3);
        let within = outer.map(|held| Fence { lock: held.name.clone(), token: held.token }).collect();
        let owner = Some(format!("n{}.{id}", locking.client).into());
        let (ttl, wait) = (1000 + id % 900, 300 + rng.below(2000));
        return Op::Lock(Lock { name, mode, owner, ttl, wait, notify, standby: false, within });
    }
    let owned_by_connection_permille = if locking.has_disconnects { 600 } else { 250 };
    if owner.is_none() && rng.chance(owned_by_connection_permille) {
        // This lock belongs to the connection. Its lease is longer than the run, so if the end
        // of the connection does not release the lock, the checks notice this.
        return Op::Lock(Lock {
            name,
            mode,
            owner,
            ttl: DURATION_MAX,
            wait: 300 + id % 6000,
            notify,
            standby: false,
            within: Vec::new(),
        });
    }
    let wait = rng.pick(&[0, 300, 2000, 6000]);
    let wait = if wait == 0 { 0 } else { wait + rng.below(500) };
    let ttl = rng.pick(&[0, 1, 3, 8]) * 1000 + 100 + id % 900;
    Op::Lock(Lock { name, mode, owner, ttl, wait, notify, standby: false, within: Vec::new() })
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
    Op::FencedSet(FencedSet { fence: fence.into(), set })
}
