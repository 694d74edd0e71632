//! Load and audit of locks: a lock never has two holders, and the fencing tokens rise from grant to
//! grant.
//!
//! A client certainly holds a lock from the reply to LOCK until it sends UNLOCK or the lease may
//! have ended. The lease may have begun as soon as the request was sent, so its duration is counted
//! from that time. For the same lock, such periods of two clients must never overlap. The test
//! process can compare the times, because all clients and nodes use the clock of the same machine.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use quorate_client::Client;
use quorate_client::reply::{Code, Reply};
use quorate_harness::millis;
use quorate_harness::rng::Rng;

use super::clients::{Clients, pause};
use super::results::{Ledger, Operation, Phase, lock};

const LOCKS: usize = 3;
/// The test remembers this many of the highest fencing tokens, to notice a token that is granted
/// twice.
const TOKENS_MAX: usize = 4096;

/// An owner that certainly holds a lock until the time `until`, unless it releases the lock before.
#[derive(Debug, Clone)]
struct Holder {
    owner: String,
    token: u64,
    until: u64,
}

/// For each lock, the client that holds it now, and the latest fencing tokens of all locks.
#[derive(Debug, Default)]
pub(super) struct Locks {
    holders: Mutex<[Option<Holder>; LOCKS]>,
    tokens: Mutex<BTreeSet<u64>>,
}

/// Returns the name of a lock. All names have the tag `{locks}`, so all locks are in the same
/// shard, and their fencing tokens can be compared.
fn name(at: usize) -> String {
    format!("{{locks}}-{at}")
}

impl Locks {
    fn newest(&self) -> u64 {
        lock(&self.tokens).last().copied().unwrap_or(0)
    }

    /// Checks a lock that was just granted: no other client may hold it, and its fencing token must
    /// be higher than `newest`, the highest token that was known before the request.
    fn granted(&self, at: usize, holder: &Holder, newest: u64, ledger: &Ledger) {
        let now = millis();
        let mut holders = lock(&self.holders);
        if let Some(other) = holders[at].as_ref().filter(|other| other.until > now && holder.until > now) {
            ledger.violation(&format!(
                "{} is held at {now} by {} (token {}, until {}) and by {} (token {}, until {})",
                name(at),
                other.owner,
                other.token,
                other.until,
                holder.owner,
                holder.token,
                holder.until
            ));
        }
        if holders[at].as_ref().is_none_or(|other| other.until < holder.until) {
            holders[at] = Some(holder.clone());
        }
        drop(holders);
        let mut tokens = lock(&self.tokens);
        if holder.token <= newest || !tokens.insert(holder.token) {
            ledger.violation(&format!(
                "{} acquired {} with token {}, which was used before or is lower than {newest}, which was granted before the request",
                holder.owner,
                name(at),
                holder.token
            ));
        }
        if tokens.len() > TOKENS_MAX {
            tokens.pop_first();
        }
    }

    /// Records that a client no longer holds a lock. This happens before UNLOCK is sent, because
    /// another client may acquire the lock before the reply to UNLOCK arrives.
    fn before_release(&self, at: usize, token: u64) {
        let mut holders = lock(&self.holders);
        if holders[at].as_ref().is_some_and(|holder| holder.token == token) {
            holders[at] = None;
        }
    }

    /// Acquires and releases locks. Some locks are not released, so that their leases end.
    pub(super) async fn acquire_and_release(
        self: Arc<Self>,
        worker: usize,
        clients: Arc<Clients>,
        ledger: Arc<Ledger>,
        mut rng: Rng,
    ) {
        for n in 0.. {
            if ledger.phase() != Phase::Work {
                return;
            }
            self.acquire_one(&format!("owner-{worker}-{n}"), worker, &clients, &ledger, &mut rng).await;
            pause(&mut rng, 10..60).await;
        }
    }

    async fn acquire_one(
        &self,
        owner: &str,
        worker: usize,
        clients: &Clients,
        ledger: &Ledger,
        rng: &mut Rng,
    ) {
        let (at, ttl) = (rng.index(LOCKS), rng.between(800..2500));
        let wait = if rng.chance(500) { rng.between(100..1500) } else { 0 };
        // A guard would renew the lease, and release the lock.
        let line = format!("LOCK {} TTL {ttl} WAIT {wait} OWNER", name(at));
        let words: Vec<_> = line.split(' ').chain([owner]).map(str::to_owned).collect();
        let newest = self.newest();
        let sent = millis();
        let token = match clients.at(worker).call(words).await {
            Ok(Reply::Int(token)) => token.unsigned_abs(),
            Ok(_) => {
                ledger.acknowledged(Operation::NotGranted);
                ledger.served(ledger.shard_of(&name(at)));
                return;
            }
            Err(error) => {
                ledger.failed("LOCK", &error);
                return;
            }
        };
        let until = sent + ttl;
        self.granted(at, &Holder { owner: owner.to_owned(), token, until }, newest, ledger);
        ledger.acknowledged(Operation::Lock);
        ledger.served(ledger.shard_of(&name(at)));
        pause(rng, 1..40).await;
        if rng.chance(100) {
            // The client does not release this lock, to test that the lock becomes free when its
            // lease ends.
            return;
        }
        self.before_release(at, token);
        // `clients.at` is called again, because the client that acquired the lock may have been
        // replaced.
        let released = clients.at(worker).unlock(name(at), owner.to_owned(), token).await;
        let in_time = millis() < until;
        match released {
            Ok(true) => {
                ledger.acknowledged(Operation::Unlock);
                ledger.served(ledger.shard_of(&name(at)));
            }
            Ok(false) if in_time => {
                ledger
                    .violation(&format!("{owner} lost {} (token {token}) before its lease ended", name(at)));
            }
            Err(error) if error.code() == Some(Code::NotOwner) => {
                if in_time {
                    ledger.violation(&format!("{owner} lost {} to another owner: {error}", name(at)));
                }
            }
            Ok(false) => {}
            Err(error) => drop(ledger.failed("UNLOCK", &error)),
        }
    }

    /// Returns a description of the locks that still have holders or waiters, or `None` if there
    /// are none. After all leases have ended, there must be none.
    pub(super) async fn held(&self, client: &Client) -> Option<String> {
        let mut held = Vec::new();
        for at in 0..LOCKS {
            match client.lock_info(name(at)).await {
                Ok(info) if info.holders.is_empty() && info.waiters.is_empty() => {}
                Ok(info) => held.push(format!("{}: {info:?}", name(at))),
                Err(error) => held.push(format!("{}: {error}", name(at))),
            }
        }
        (!held.is_empty()).then(|| held.join("; "))
    }

    /// To test the check of fencing tokens, records a high token as granted although no client
    /// received it. The next grant must be reported as a violation, because its token is lower.
    pub(super) fn record_false_ack(&self) {
        let newest = self.newest();
        lock(&self.tokens).insert(newest + 1000);
    }
}
