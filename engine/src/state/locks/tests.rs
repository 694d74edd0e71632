//! Tests the rules of locks. Also compares the results of the deadlock search with those of a
//! simpler search, and the indexes with the rows of the tables.

use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::{ClientId, ClientSeq, NodeId, SessionId};
use quorate_protocol::limits::{DURATION_MAX, LOCK_HOLDERS_MAX, LOCKINFO_MAX};
use quorate_protocol::op::{Lock, LockMode, Op};

use super::standing::admits;
use super::*;
use crate::state::read_context::ReadContext;
use crate::state::test_commands::{Random, Script, StateMachine, conn};

impl StateMachine for Locks {
    fn expire(&mut self, ctx: &Ctx, out: &mut Outcomes) {
        Locks::expire(self, ctx, &mut crate::state::work_budget::WorkBudget::endless(), out);
    }

    fn apply(&mut self, ctx: &Ctx, requester: &Requester, op: Op, out: &mut Outcomes) {
        match op {
            Op::Lock(op) => self.lock(ctx, requester, op, out),
            Op::Unlock(op) => self.unlock(ctx, requester, op, out),
            Op::Renew(op) => self.renew(ctx, requester, op, out),
            Op::Downgrade(op) => self.downgrade(ctx, requester, op, out),
            Op::KeepAlive(op) => push_reply(out, *requester, self.keep_alive(ctx, &op)),
            Op::ForceUnlock(name) => self.force_unlock(ctx, requester, &name, out),
            Op::ListLocks(op) => push_reply(out, *requester, self.list(&ReadContext::at(ctx.time), &op)),
            Op::LockWaits => push_reply(out, *requester, self.list_waits(&ReadContext::at(ctx.time))),
            Op::LockInfo(name) => push_reply(out, *requester, self.info(&ReadContext::at(ctx.time), &name)),
            other => panic!("{other:?} is not a lock command"),
        }
    }

    fn close(&mut self, ctx: &Ctx, conn: ConnId, out: &mut Outcomes) {
        Locks::close(self, ctx, conn, out);
    }

    fn end_session(&mut self, ctx: &Ctx, node: NodeId, session: SessionId, out: &mut Outcomes) {
        Locks::end_session(self, ctx, node, session, out);
    }

    fn check(&mut self) {
        assert_eq!(self.index, self.rebuilt(), "the index matches the rows");
        for (name, _) in self.holds.iter().map(|(key, _)| key).chain(self.waits.iter().map(|(key, _)| key)) {
            // Older holders of a semaphore may have named fewer slots.
            if let Some((_, newest)) = self.holds_of(name).last() {
                let (mode, others) = (newest.terms.mode, self.counts(name).holds - 1);
                assert!(
                    self.holds_of(name).all(|(_, hold)| admits(
                        mode,
                        others,
                        Some(hold.terms.mode),
                        FeatureLevel::NEWEST
                    )),
                    "all holders may hold the lock together"
                );
            }
            let first = self.queue_of(name).next();
            let idle = first.is_some_and(|(_, wait)| {
                self.standing(&wait.owner, name).may_hold(wait.mode, FeatureLevel::NEWEST, self.bug)
            });
            assert!(!idle, "no request waits that could be granted");
        }
        assert!(self.deadlocked().is_empty(), "no owners are deadlocked: {}", self.described());
    }
}

impl Locks {
    /// The deadlocked owners, found by a simple but slow simulation of all owners. The real search
    /// must find the same owners.
    fn deadlocked(&self) -> BTreeSet<Owner> {
        let mut holds: Vec<(Key, &Owner, LockMode)> =
            self.holds.iter().map(|(key, hold)| (key.clone(), &hold.owner, hold.terms.mode)).collect();
        let mut waits: Vec<(&Name, &LockWait)> =
            self.waits.iter().map(|((name, _), wait)| (name, wait)).collect();
        loop {
            holds.retain(|(key, owner, _)| {
                waits.iter().any(|(_, wait)| wait.owner == **owner || wait.within.contains(key))
            });
            for (key, owner, mode) in &mut holds {
                if waits.iter().all(|(_, wait)| wait.owner != **owner) {
                    *mode = self.holds.get(key).expect("only real holders are outer ones").terms.mode;
                }
            }
            let free = |at: usize| {
                let (name, wait) = waits[at];
                let others: Vec<_> =
                    holds.iter().filter(|(key, o, _)| key.0 == *name && **o != wait.owner).collect();
                let is_first = waits[..at].iter().all(|(other, _)| *other != name);
                is_first
                    && admits(
                        wait.mode,
                        others.len(),
                        others.first().map(|(.., mode)| *mode),
                        FeatureLevel::NEWEST,
                    )
            };
            let Some(at) = (0..waits.len()).find(|&at| free(at)) else {
                return waits.iter().map(|(_, wait)| wait.owner.clone()).collect();
            };
            let (name, wait) = waits.remove(at);
            match holds.iter_mut().find(|(key, owner, _)| (&key.0, *owner) == (name, &wait.owner)) {
                Some((.., mode)) => *mode = LockMode::Exclusive,
                None => holds.push(((name.clone(), 0), &wait.owner, wait.mode)),
            }
        }
    }
}

impl Locks {
    fn described(&self) -> String {
        let name = |key: &Key| alloc::format!("{} {}", key.0.escape_ascii(), key.1);
        let holds = self
            .holds
            .iter()
            .map(|(key, it)| alloc::format!("\n{} holds {} {:?}", it.owner, name(key), it.terms.mode));
        let waits = self.waits.iter().map(|(key, it)| {
            let within = Vec::from_iter(it.within.iter().map(name));
            alloc::format!("\n{} waits for {} {:?} within {within:?}", it.owner, name(key), it.mode)
        });
        holds.chain(waits).collect()
    }

    /// Asserts that a request was rightly refused because of a deadlock: adds the request, and
    /// checks that its owner is then deadlocked.
    fn assert_deadlocks(&mut self, owner: &str, name: &str, mode: LockMode, within: Vec<Key>) {
        let owner = named(owner);
        let name = Name::from(name.as_bytes());
        let position =
            if self.find_hold(&owner, &name).is_some() { FIRST_ORDINARY_POSITION - 1 } else { u64::MAX - 1 };
        let requester = Requester { conn: conn(99), request: 1, client: None };
        let wait = LockWait {
            standby: false,
            within,
            owner: owner.clone(),
            requester,
            mode,
            ttl: 1,
            deadline: u64::MAX,
            notify: false,
            since: None,
        };
        self.insert_wait((name.clone(), position), wait);
        assert!(self.deadlocked().contains(&owner), "{owner} would be deadlocked");
        self.remove_wait(&(name, position));
    }
}

fn named(owner: &str) -> Owner {
    Owner::Named(owner.as_bytes().into())
}

fn locks() -> Script<Locks> {
    Script::new(Locks::default())
}

#[test]
fn transcripts() {
    crate::state::transcript::check::<Locks>("locks");
}

#[test]
fn one_holder_at_a_time_first_come_first_served() {
    let mut l = locks();
    assert_eq!(l.send(1, "LOCK db"), "1");
    assert_eq!(l.send(2, "LOCK db"), "(nil)");
    assert_eq!(l.send(2, "LOCK db WAIT 1000"), "");
    assert_eq!(l.send(3, "LOCK db WAIT 1000"), "");
    assert_eq!(l.send(2, "UNLOCK db"), "-NOTOWNER another owner holds this lock; LOCKINFO shows the holders");
    assert_eq!(l.send(1, "UNLOCK db TOKEN 9"), "0");
    assert_eq!(l.send(1, "UNLOCK db TOKEN 1"), "1");
    assert_eq!(l.take_output(), ["2: 2"]);
    l.advance(1000);
    assert_eq!(l.take_output(), ["3: (nil)"], "the wait has ended without a grant");
    assert_eq!(l.send(2, "UNLOCK db"), "1");
    assert_eq!(l.send(2, "UNLOCK db"), "0", "nothing is held");
    assert_eq!(l.send(3, "LOCK db"), "3");
}

#[test]
fn a_cycle_of_any_length_is_refused_and_named() {
    for n in 2..6u64 {
        let mut l = locks();
        for i in 0..n {
            assert_eq!(l.send(i, &alloc::format!("LOCK l{i} OWNER o{i}")), (i + 1).to_string());
        }
        for i in 0..n - 1 {
            assert_eq!(l.send(i, &alloc::format!("LOCK l{} OWNER o{i} WAIT 9000", i + 1)), "");
        }
        let refusal = l.send(n - 1, &alloc::format!("LOCK l0 OWNER o{} WAIT 9000", n - 1));
        assert!(refusal.starts_with("-DEADLOCK "), "{refusal}");
        assert_eq!(refusal.matches(" -> ").count() as u64, n, "every owner of the cycle is named: {refusal}");
        // When the last owner releases its lock, the owner that waits for this lock gets it.
        l.send(n - 1, &alloc::format!("UNLOCK l{} OWNER o{}", n - 1, n - 1));
        assert_eq!(l.take_output().last(), Some(&alloc::format!("{}: {}", n - 2, n + 1)));
    }
}

/// Sends LOCK requests without the checks of `Script`, which are slow with many owners.
#[derive(Default)]
struct ManyOwners {
    locks: Locks,
    requests: u64,
}

impl ManyOwners {
    fn lock(&mut self, name: &str, owner: &str, wait: u64) -> Outcomes {
        self.requests += 1;
        let ctx = Ctx {
            at: quorate_protocol::id::LogPos { index: self.requests, offset: 0 },
            time: 0,
            level: FeatureLevel::NEWEST,
        };
        let requester = Requester { conn: conn(1), request: self.requests, client: None };
        let op = Lock {
            name: Bytes::from(name.to_string()),
            mode: LockMode::Exclusive,
            owner: Some(Bytes::from(owner.to_string())),
            ttl: 1000,
            wait,
            notify: false,
            standby: false,
            within: Vec::new(),
        };
        let mut out = Outcomes::new();
        self.locks.lock(&ctx, &requester, op, &mut out);
        out
    }
}

#[test]
fn the_deadlock_search_is_fast_with_thousands_of_owners() {
    let mut l = ManyOwners::default();
    l.lock("hot", "o0", 0);
    for n in 1..10_000 {
        l.lock(&alloc::format!("own{n}"), &alloc::format!("o{n}"), 0);
        l.lock("hot", &alloc::format!("o{n}"), 1000);
    }
    // This request starts a search over all 10,000 owners. The search is linear; a cubic one would
    // not finish here.
    let out = l.lock("own9999", "o0", 1000);
    let [Outcome::Notice(line), Outcome::Reply { reply, .. }] = &out[..] else { panic!("{out:?}") };
    assert_eq!(line, "DEADLOCK DETECTED: o0:own9999 -> o9999:hot -> o0");
    assert!(reply.failure().is_some_and(|failure| failure.code == Code::Deadlock));
}

#[test]
fn the_text_of_a_very_long_cycle_is_shortened() {
    let mut l = ManyOwners::default();
    let name = |n: usize| alloc::format!("{n:01000}");
    for n in 0..=200 {
        l.lock(&name(n), &name(n), 0);
    }
    for n in 1..=200 {
        l.lock(&name(n - 1), &name(n), 1000);
    }
    let out = l.lock(&name(200), &name(0), 1000);
    let [_, Outcome::Reply { reply: Reply::Error(failure), .. }] = &out[..] else { panic!("{out:?}") };
    assert!(failure.text.starts_with(&alloc::format!("{}:{} -> ", name(0), name(200))));
    assert!(failure.text.ends_with(&alloc::format!(":{} -> ... -> {}", name(70), name(0))));
}

#[test]
fn a_request_is_fast_if_its_owner_blocks_few_owners_or_few_owners_block_it() {
    let mut l = ManyOwners::default();
    l.lock("hot", "holder", 0);
    let is_waiting = |out: Outcomes| matches!(out[..], [Outcome::Waits { .. }]);
    // Each owner in the queue blocks another owner. If each request read the whole queue, then this
    // test would not finish.
    for n in 0..30_000 {
        l.lock(&alloc::format!("own{n}"), &alloc::format!("o{n}"), 0);
        assert!(is_waiting(l.lock(&alloc::format!("own{n}"), &alloc::format!("other{n}"), 1000)));
        assert!(is_waiting(l.lock("hot", &alloc::format!("o{n}"), 1000)));
    }
    // The holder blocks all these owners, but waits only for owners that can finish.
    for n in 0..1000 {
        l.lock(&alloc::format!("free{n}"), "idle", 0);
        assert!(is_waiting(l.lock(&alloc::format!("free{n}"), "holder", 1000)));
    }
}

#[test]
fn a_request_waits_for_the_owners_ahead_of_it() {
    let mut l = locks();
    assert_eq!(l.send(1, "LOCK a OWNER x"), "1");
    assert_eq!(l.send(2, "LOCK b OWNER y SHARED"), "2");
    assert_eq!(l.send(1, "LOCK b OWNER x WAIT 9000"), "");
    assert_eq!(l.send(3, "LOCK c OWNER z"), "3");
    assert_eq!(l.send(4, "LOCK c OWNER x WAIT 9000"), "", "an owner may wait for several locks");
    // z would wait behind x's exclusive request for lock b, and x waits for lock c, which z holds.
    assert!(l.send(3, "LOCK b OWNER z SHARED WAIT 9000").starts_with("-DEADLOCK "));
}

#[test]
fn a_connection_holds_a_lock_as_long_as_it_lives() {
    let mut l = locks();
    let token = l.send(1, "LOCK db");
    assert_eq!(l.state.next_deadline(), None, "the lease has no deadline");
    l.advance(DURATION_MAX + 1);
    assert!(l.send(2, "LOCKINFO db").contains("ttl: -1"));
    assert!(l.send(1, "LOCK db").contains(&alloc::format!("already holds the lock with token {token};")));
    assert_eq!(l.send(1, "RENEW db TTL 1000"), "1000");
    l.advance(1001);
    assert_ne!(l.send(2, "LOCK db"), "(nil)", "the renewed lease had a deadline");
}

#[test]
fn a_request_of_a_client_session_outlives_its_connection_but_not_the_session() {
    let mut l = locks();
    assert_eq!(l.send(1, "LOCK a OWNER x"), "1");
    let client = Some(ClientSeq { client: ClientId(7), seq: 1, lowest: 1 });
    let requester = Requester { conn: conn(2), request: 1, client };
    l.event(|locks, ctx, out| {
        let op = Lock {
            name: "a".into(),
            mode: LockMode::Exclusive,
            owner: Some("y".into()),
            ttl: 900,
            wait: 90_000,
            notify: false,
            standby: false,
            within: Vec::new(),
        };
        locks.lock(ctx, &requester, op, out);
    });
    assert_eq!(l.take_output(), ["2: waits"]);
    assert_eq!(l.send(3, "LOCK a OWNER z WAIT 90000"), "");
    l.event(|locks, ctx, out| locks.close(ctx, conn(2), out));
    assert_eq!(l.take_output(), [""; 0], "the client may retry on another connection");
    l.event(|locks, ctx, out| locks.end_client(ctx, ClientId(7), out));
    assert_eq!(l.take_output(), ["2: (nil)"]);
    assert_eq!(l.send(1, "UNLOCK a OWNER x"), "1");
    assert_eq!(l.take_output(), ["3: 2"], "the withdrawn request is not granted");
}

#[test]
fn random_commands_keep_every_invariant() {
    let mut refused = 0;
    for seed in 0..120 {
        let mut random = Random::new(seed);
        let (clients, names) = if seed % 2 == 0 { (5, 3) } else { (12, 8) };
        let mut l = locks();
        let mut last = 0;
        for _ in 0..250 {
            let (client, name) = (random.below(clients), random.below(names));
            let (option, mode) = match random.below(5) {
                0 => (" SHARED", LockMode::Shared),
                1 => (" SLOTS 2", LockMode::Slots(2)),
                2 => (" SLOTS 3", LockMode::Slots(3)),
                _ => ("", LockMode::Exclusive),
            };
            match random.below(10) {
                0..=4 => {
                    let wait = ["", " WAIT 60", " WAIT 200"][usize::try_from(random.below(3)).unwrap()];
                    let (owner, lock) = (alloc::format!("o{client}"), alloc::format!("l{name}"));
                    // If the owner already waits for this lock, then the new request takes over the
                    // queue position of the old one, and other requests may wait behind it.
                    // `assert_deadlocks` adds the request as the newest one, so it cannot check
                    // this case.
                    let is_retry = l.state.find_wait(&named(&owner), &lock.as_bytes().into()).is_some();
                    let is_outer = |(_, hold): &(&Key, &Hold)| {
                        seed % 3 > 0 && random.below(5) == 0 && !is_over(hold.deadline, l.ctx.time)
                    };
                    let within = l.state.holds.iter().filter(is_outer).take(3);
                    let within: Vec<Key> = within.map(|(key, _)| key.clone()).collect();
                    let mut command = alloc::format!("LOCK {lock} OWNER {owner} TTL 150{wait}{option}");
                    for (outer, token) in &within {
                        command = alloc::format!("{command} WITHIN {} {token}", outer.escape_ascii());
                    }
                    let reply = l.send(client, &command);
                    if reply.starts_with("-DEADLOCK") {
                        refused += 1;
                        if !is_retry {
                            l.state.assert_deadlocks(&owner, &lock, mode, within);
                        }
                    }
                }
                5 => drop(l.send(client, &alloc::format!("UNLOCK l{name} OWNER o{client}"))),
                6 => l.advance(random.below(60)),
                7 if random.below(9) == 0 => drop(l.send(client, &alloc::format!("LOCKFORCE l{name}"))),
                7 => drop(l.send(client, &alloc::format!("KEEPALIVE 100 o{client}"))),
                8 => drop(l.send(client, &alloc::format!("LOCK l{name} DOWNGRADE TOKEN {}", last.max(1)))),
                _ => l.event(|locks, ctx, out| locks.close(ctx, conn(client), out)),
            }
            let token = *l.state.token.get(&0).unwrap();
            assert!(token >= last, "tokens rise");
            last = token;
        }
        l.advance(1000);
        let left: Vec<String> = l.state.waits.iter().map(|(key, _)| alloc::format!("{key:?}")).collect();
        assert!(left.is_empty(), "seed {seed}: every wait ends: {left:?}");
    }
    assert!(refused > 100, "the run contains deadlocks: {refused}");
}

#[test]
fn a_full_shared_lock_can_be_part_of_a_deadlock() {
    let mut locks = Locks::default();
    let mut out = Outcomes::new();
    let mut lock = |n: usize, name: &'static str, mode, wait| {
        let at = quorate_protocol::id::LogPos { index: n as u64, offset: 0 };
        let requester = Requester { conn: conn(1), request: 1, client: None };
        let owner = Some(Bytes::from(alloc::format!("o{n}")));
        let op = Lock {
            name: name.into(),
            mode,
            owner,
            ttl: 100_000,
            wait,
            notify: false,
            standby: false,
            within: Vec::new(),
        };
        out.clear();
        locks.lock(&Ctx { at, time: 0, level: FeatureLevel::NEWEST }, &requester, op, &mut out);
        out.iter().find_map(|outcome| match outcome {
            Outcome::Reply { reply, .. } => reply.failure().map(|failure| failure.code),
            _ => None,
        })
    };
    assert_eq!(lock(0, "x", LockMode::Exclusive, 0), None);
    for n in 1..=LOCK_HOLDERS_MAX {
        assert_eq!(lock(n, "s", LockMode::Shared, 0), None);
        assert_eq!(lock(n, "x", LockMode::Exclusive, 1000), None, "owner {n} waits");
    }
    assert_eq!(lock(0, "s", LockMode::Shared, 1000), Some(Code::Deadlock));
}

#[test]
fn a_crowd_that_repeats_its_waits_costs_no_more_than_at_first() {
    // Level 3 shows that the count finds the fault.
    for (level, waiters) in
        [(FeatureLevel::NEWEST, 100), (FeatureLevel::NEWEST, 1000), (FeatureLevel(3), 100)]
    {
        let mut l = locks();
        l.ctx.level = level;
        l.send(1, "LOCK l");
        let [first, repeated] = [2, 3].map(|conn| {
            for n in 0..waiters {
                l.send_unchecked(conn, &alloc::format!("LOCK l OWNER o{n} WAIT 9000"));
            }
            l.state.searched_rows.take()
        });
        assert!(first <= 3 * waiters, "{first} steps for {waiters} waiters");
        assert_eq!(repeated <= first, level == FeatureLevel::NEWEST, "{first}, then {repeated} steps");
        assert_eq!(l.state.waits.len() as u64, waiters);
    }
}

#[test]
fn keepalive_extends_all_locks_of_an_owner_and_shortens_none() {
    let mut l = locks();
    for (lock, ttl) in [("a", 100), ("b", 100), ("c", 5000)] {
        l.send(1, &alloc::format!("LOCK {lock} OWNER me TTL {ttl}"));
    }
    assert_eq!(l.send(2, "KEEPALIVE 1000 me you"), "3");
    l.advance(900);
    assert_eq!(l.send(2, "KEEPALIVE 50 me"), "3");
    l.advance(200);
    assert_eq!(l.send(2, "KEEPALIVE 1000 me"), "1", "the leases of a and b have expired");
    assert!(l.send(2, "LOCKINFO c").contains("ttl: 3900"));
}

#[test]
fn locks_are_listed_by_pattern() {
    let mut l = locks();
    for name in ["job:1", "job:2", "user:1"] {
        l.send(1, &alloc::format!("LOCK {name}"));
    }
    let names = |text: String| text.matches("name: ").count();
    assert_eq!(names(l.send(1, "LOCKS")), 3);
    assert_eq!(names(l.send(1, "LOCKS MATCH job:*")), 2);
    assert_eq!(names(l.send(1, "LOCKS MATCH *:1")), 2);
    assert_eq!(names(l.send(1, "LOCKS COUNT 1")), 1);
}

#[test]
fn lockinfo_lists_a_thousand_holders_and_counts_all() {
    let mut locks = Locks::default();
    let mut out = Outcomes::new();
    for n in 1..=1500u32 {
        let ctx = Ctx {
            at: quorate_protocol::id::LogPos { index: 0, offset: n },
            time: 0,
            level: FeatureLevel::NEWEST,
        };
        let requester = Requester { conn: conn(1), request: u64::from(n), client: None };
        let owner = Some(Bytes::from(alloc::format!("o{n}")));
        let op = Lock {
            name: "read".into(),
            mode: LockMode::Shared,
            owner,
            ttl: 1000,
            wait: 0,
            notify: false,
            standby: false,
            within: Vec::new(),
        };
        locks.lock(&ctx, &requester, op, &mut out);
    }
    let Reply::Map(fields) = locks.info(&ReadContext::at(0), &"read".into()) else { panic!("a map") };
    let of =
        |name: &str| fields.iter().find(|(field, _)| *field == Reply::text(name)).map(|(_, value)| value);
    assert_eq!(of("holding"), Some(&Reply::Int(1500)));
    assert!(matches!(of("holders"), Some(Reply::Array(rows)) if rows.len() == LOCKINFO_MAX));
}

#[test]
fn a_restore_skips_tokens_until_none_are_left() {
    let with = |token| {
        let mut locks = Locks::default();
        locks.token.insert(0, token);
        locks.restored(1).map(|locks| locks.last_token())
    };
    assert_eq!(with(5), Ok(5 + (1 << 40)));
    let last = (1 << 63) - 1 - (1 << 40);
    assert_eq!(with(last), Ok((1 << 63) - 1));
    assert!(with(last + 1).is_err() && with(u64::MAX).is_err());
}
