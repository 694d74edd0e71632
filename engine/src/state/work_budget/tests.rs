//! Tests that expired state is removed in bounded steps, and completely in the end.

use alloc::format;
use alloc::vec::Vec;
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::id::{ConnId, LogPos, NodeId, SessionId};
use quorate_protocol::op::{Expiry, Fetch, Lock, LockMode, Op, Pub, Set, Unlock, When};
use quorate_protocol::reply::Reply;

use super::*;
use crate::state::keys::Keys;
use crate::state::locks::Locks;
use crate::state::outcome::{Ctx, Outcome, Outcomes, Requester};
use crate::state::queues::Queues;
use crate::state::tables::Tables;
use crate::state::test_commands::copy_rows;

fn ctx(index: u64, time: u64) -> Ctx {
    Ctx { at: LogPos { index, offset: 0 }, time, level: FeatureLevel::NEWEST }
}

fn conn(counter: u64) -> ConnId {
    ConnId { node: NodeId(1), session: SessionId(1), conn_number: counter }
}

fn requester(counter: u64) -> Requester {
    Requester { conn: conn(counter), request: 1, client: None }
}

fn empty_entry() -> WorkBudget {
    WorkBudget::of_entry(13, 0)
}

#[test]
fn keys_that_expire_together_are_removed_in_steps_and_are_invisible_at_once() {
    let (mut store, mut out) = (Keys::new(), Outcomes::new());
    let set = |n: u64, when| {
        let (key, value, expiry) = (format!("key{n}").into(), "v".into(), Expiry::After(10));
        Op::Set(Set { key, value, when, expiry, get: false })
    };
    for n in 0..5000 {
        store.apply(&ctx(n, 0), set(n, When::Always));
    }
    let mut entries = 0;
    while store.next_deadline().is_some_and(|deadline| deadline <= 11) {
        let before = store.len();
        store.expire(&ctx(6000 + entries, 11), &mut empty_entry(), &mut out);
        assert!(
            before - store.len() <= EMPTY_ENTRY_UNITS && before > store.len(),
            "{before} to {}",
            store.len()
        );
        if entries == 3 {
            let get = |n| store.read(&Op::Get(format!("key{n}").into()), 11);
            assert!((0..5000).all(|n| get(n) == Reply::Nil), "an expired key is invisible");
            let keys = (0..5000).map(|n| format!("key{n}").into()).rev().take(10).collect();
            assert_eq!(store.apply(&ctx(7000, 11), Op::Del(keys)), Reply::Int(0));
            assert!((0..10).all(|n| store.apply(&ctx(7001, 11), set(n, When::Absent)) == Reply::OK));
        }
        entries += 1;
    }
    assert_eq!(store.len(), 10, "keys that were set again remain");
    let mut busy = WorkBudget::of_entry(640, 5);
    store.expire(&ctx(9000, 30), &mut busy, &mut out);
    assert_eq!(store.len(), 0, "entries with commands remove expired keys too");
}

#[test]
fn the_locks_of_a_closed_connection_are_released_in_equal_steps_on_all_replicas() {
    let (mut locks, mut out) = (Locks::default(), Outcomes::new());
    let lock = |n: u64, wait| {
        let name = format!("lock{n}").into();
        Lock {
            name,
            mode: LockMode::Exclusive,
            owner: None,
            ttl: 1_000_000,
            wait,
            notify: false,
            standby: false,
            within: Vec::new(),
        }
    };
    for n in 0..1000 {
        locks.lock(&ctx(n, 0), &requester(1 + n % 2), lock(n, 0), &mut out);
    }
    locks.lock(&ctx(1001, 0), &requester(3), lock(999, 1000), &mut out);
    locks.end_session(&ctx(1002, 0), NodeId(1), SessionId(2), &mut out);
    assert_eq!(locks.next_deadline(), Some(1001), "an unknown session leaves no work");
    let of_session = ConnId { conn_number: 3, ..conn(3) };
    out.clear();
    locks.close(&ctx(1003, 0), conn(1), &mut out);
    locks.close(&ctx(1004, 0), conn(2), &mut out);
    assert_eq!(locks.next_deadline(), Some(0), "work remains");
    let mut other = Locks::default();
    copy_rows(&mut locks, &mut other);
    assert_eq!(other.digest(), locks.digest());
    let mut entries = 0;
    while locks.next_deadline() == Some(0) {
        let mut outs = [Outcomes::new(), Outcomes::new()];
        locks.expire(&ctx(1005 + entries, 1), &mut empty_entry(), &mut outs[0]);
        other.expire(&ctx(1005 + entries, 1), &mut empty_entry(), &mut outs[1]);
        assert_eq!((locks.digest(), &outs[0]), (other.digest(), &outs[1]));
        out.append(&mut outs[0]);
        entries += 1;
    }
    assert!((7..20).contains(&entries), "{entries} entries for 1000 locks");
    assert!(
        matches!(&out[..], [Outcome::Reply { to, reply: Reply::Int(1001) }] if to.conn == of_session),
        "the waiting request holds the lock: {out:?}"
    );
    locks.close(&ctx(3000, 1), conn(3), &mut out);
    assert!(locks.is_empty(), "no locks remain");
}

#[test]
fn a_lock_is_granted_to_many_waiters_in_steps() {
    let (mut locks, mut out) = (Locks::default(), Outcomes::new());
    let lock = |mode| Lock {
        name: "a".into(),
        mode,
        owner: None,
        ttl: 1_000_000,
        wait: 1_000_000,
        notify: false,
        standby: false,
        within: Vec::new(),
    };
    locks.lock(&ctx(1, 0), &requester(1), lock(LockMode::Exclusive), &mut out);
    for n in 2..502 {
        locks.lock(&ctx(n, 0), &requester(n), lock(LockMode::Shared), &mut out);
    }
    out.clear();
    let unlock = Unlock { name: "a".into(), owner: None, token: None };
    locks.unlock(&ctx(600, 0), &requester(1), unlock, &mut out);
    assert!(out.len() < 50, "{} replies at once", out.len());
    let mut entries = 0;
    while locks.next_deadline() == Some(0) {
        let before = out.len();
        locks.expire(&ctx(601 + entries, 1), &mut empty_entry(), &mut out);
        assert!(out.len() - before < 200, "{} replies at once", out.len() - before);
        entries += 1;
    }
    assert_eq!(out.len(), 501, "all requests were granted, in {entries} entries");
    for n in 2..502 {
        locks.close(&ctx(700 + n, 1), conn(n), &mut out);
    }
    assert!(locks.is_empty());
}

#[test]
fn messages_of_an_ended_session_return_in_steps() {
    let (mut queues, mut out) = (Queues::new(1), Outcomes::new());
    let publish = || Pub::new("jobs", "b");
    for n in 0..2000 {
        queues.publish(&ctx(n, 0), &requester(9), publish(), 0, &mut out);
    }
    let fetch = |count, block| Fetch { block, lease: Some(1_000_000), ..Fetch::new("jobs", count) };
    for n in 0..20 {
        queues.fetch(&ctx(3000 + n, 0), &requester(n), fetch(100, 0), &mut out);
    }
    for n in 0..20 {
        queues.fetch(&ctx(3100 + n, 0), &requester(n), fetch(1, 1000), &mut out);
    }
    out.clear();
    queues.end_session(&ctx(4000, 0), NodeId(1), SessionId(1), &mut out);
    let mut entries = 0;
    while queues.view().next_deadline(0) == Some(0) {
        queues.expire(&ctx(4001 + entries, 1), 0, |_| true, &mut empty_entry(), &mut out);
        entries += 1;
    }
    assert!((15..40).contains(&entries), "{entries} entries for 2000 messages");
    let nothing = |outcome: &Outcome| matches!(outcome, Outcome::Reply { reply: Reply::Nil, .. });
    assert!(out.len() == 20 && out.iter().all(nothing), "no consumer of the session gets a message: {out:?}");
    assert_eq!(queues.view().next_deadline(0), None, "no message is leased");
    out.clear();
    queues.fetch(&ctx(5000, 1), &requester(100), fetch(1024, 0), &mut out);
    assert!(matches!(&out[..], [Outcome::Reply { reply: Reply::Array(all), .. }] if all.len() == 1024));
}

#[test]
fn an_expired_unique_message_that_is_still_stored_is_no_duplicate() {
    let (mut queues, mut out) = (Queues::new(1), Outcomes::new());
    let publish = |body| Pub { unique: Some("u".into()), ttl: Some(10), ..Pub::new("jobs", body) };
    queues.publish(&ctx(1, 0), &requester(1), publish("old"), 0, &mut out);
    queues.publish(&ctx(2, 50), &requester(1), publish("new"), 0, &mut out);
    queues.expire(&ctx(3, 50), 0, |_| true, &mut empty_entry(), &mut out);
    out.clear();
    queues.fetch(&ctx(3, 50), &requester(1), Fetch::new("jobs", 9), &mut out);
    let [Outcome::Reply { reply: Reply::Array(all), .. }] = &out[..] else { panic!("{out:?}") };
    assert!(all.len() == 1 && format!("{all:?}").contains("new"), "{all:?}");
}

#[test]
fn dbsize_does_not_count_expired_keys_that_are_still_stored() {
    let mut store = Keys::new();
    for (n, expiry) in
        [Expiry::After(10), Expiry::After(10), Expiry::After(99), Expiry::Never].into_iter().enumerate()
    {
        let (key, value) = (format!("key{n}").into(), "v".into());
        store.apply(&ctx(1, 0), Op::Set(Set { key, value, when: When::Always, expiry, get: false }));
    }
    assert_eq!([10, 11, 100].map(|time| store.read(&Op::DbSize, time)), [4, 2, 1].map(Reply::Int));
}

#[test]
fn no_lock_is_refused_because_of_work_that_is_left_to_later_entries() {
    let lock = |n: u64, mode, wait| Lock {
        name: format!("lock{n:04}").into(),
        mode,
        owner: None,
        ttl: 100,
        wait,
        notify: false,
        standby: false,
        within: Vec::new(),
    };
    let is_granted = |locks: &mut Locks, time, mode| {
        let (op, mut out) = (lock(999, mode, 0), Outcomes::new());
        locks.catch_up(&ctx(5000, time), &Op::Lock(op.clone()), &mut out);
        locks.lock(&ctx(5000, time), &requester(5000), op, &mut out);
        matches!(out.last(), Some(Outcome::Reply { reply: Reply::Int(_), .. }))
    };
    let held = || {
        let mut locks = Locks::default();
        for n in 0..1000 {
            locks.lock(&ctx(n, 0), &requester(1), lock(n, LockMode::Exclusive, 0), &mut Outcomes::new());
        }
        locks
    };
    let out = &mut Outcomes::new();
    assert!(!is_granted(&mut held(), 100, LockMode::Exclusive));
    assert!(is_granted(&mut held(), 101, LockMode::Exclusive), "the lease has ended");
    let mut locks = held();
    locks.close(&ctx(2000, 0), conn(1), out);
    assert!(is_granted(&mut locks, 0, LockMode::Exclusive), "the connection has closed");
    let mut locks = held();
    locks.end_session(&ctx(2000, 0), NodeId(1), SessionId(1), out);
    assert!(is_granted(&mut locks, 0, LockMode::Exclusive), "the session has ended");
    let mut locks = held();
    for n in 2..500 {
        locks.lock(&ctx(2000 + n, 0), &requester(n), lock(999, LockMode::Shared, 1000), out);
    }
    locks.unlock(
        &ctx(3000, 0),
        &requester(1),
        Unlock { name: "lock0999".into(), owner: None, token: None },
        out,
    );
    assert!(is_granted(&mut locks, 0, LockMode::Shared), "all earlier requests can share the lock");
}
