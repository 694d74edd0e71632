//! Tests of elections, forwarding, order and sessions in a cluster of engines on a perfect network.

use std::collections::BTreeMap;

use crate::simulated_cluster::{SimulatedCluster, get, meta, op, set};
use bytes::Bytes;
use quorate_engine::effect::{Effect, Input, Request, RequestKind, TICK};
use quorate_engine::engine::{Config, Engine};
use quorate_protocol::id::{ClientId, ClientSeq, NodeId};
use quorate_protocol::limits::VALUE_MAX;
use quorate_protocol::members::MemberStanding;
use quorate_protocol::op::{Expiry, Fetch, GetEx, Lock, LockMode, Op, Pub, Set, Unlock, shard_of};
use quorate_protocol::reply::Reply;

#[test]
fn every_node_serves_every_command_and_replicas_agree() {
    for n in [1, 3, 5, 7] {
        let mut cluster = SimulatedCluster::new(n);
        cluster.run(20);
        let names: Vec<_> = (0..40).map(|i| format!("key{i}")).collect();
        cluster.submit(1, 1, names.iter().map(|name| set(name, name)).collect());
        cluster.run(3);
        let answers = cluster.replies_of(1);
        assert_eq!(answers.len(), 40, "{answers:?}");
        assert!(answers.iter().enumerate().all(|(i, r)| *r == (i as u64 + 1, Reply::OK)), "{answers:?}");
        cluster.submit(n, 100, names.iter().map(|name| get(name)).collect());
        cluster.run(3);
        let read = cluster.replies_of(n);
        let read = &read[read.len() - 40..];
        let expected = |i: usize| Reply::Bulk(Bytes::from(names[i].clone()));
        assert!(read.iter().enumerate().all(|(i, r)| r.1 == expected(i)), "{read:?}");
        cluster.run(10);
        let mut digests = BTreeMap::new();
        for report in cluster.nodes.values().flat_map(Engine::report) {
            assert_eq!(
                digests.entry((report.shard, report.applied)).or_insert(report.digest),
                &report.digest
            );
        }
        assert_eq!(digests.len(), 16, "all replicas have applied the same entries: {digests:?}");
    }
}

#[test]
fn a_pipeline_of_reads_and_writes_of_one_key_takes_effect_in_order() {
    let mut cluster = SimulatedCluster::new(3);
    cluster.run(20);
    for node in 1..=3 {
        let ops = (0..10).flat_map(|i| [set("k", &format!("{node}.{i}")), get("k")]).collect();
        cluster.submit(node, 1, ops);
        cluster.run(30);
        let replies = cluster.replies_of(node);
        let expected = (0..10).flat_map(|i| [Reply::OK, Reply::Bulk(Bytes::from(format!("{node}.{i}")))]);
        assert_eq!(replies.into_iter().map(|r| r.1).collect::<Vec<_>>(), expected.collect::<Vec<_>>());
    }
}

#[test]
fn replicas_agree_which_request_exceeds_the_stored_replies_of_a_client_session() {
    let mut cluster = SimulatedCluster::new(3);
    cluster.run(20);
    let shard = shard_of(b"k", 16);
    cluster.submit(1, 1, vec![set("k", &"x".repeat(VALUE_MAX))]);
    let request = |id, want, client| Request { id, kind: want, client, after: None };
    let post = |cluster: &mut SimulatedCluster, requests| {
        cluster.post(1, Input::Requests { conn: 1, requests });
        cluster.run(30);
    };
    post(&mut cluster, vec![request(2, RequestKind::OpenClient(shard), None)]);
    let Some(Reply::Array(session)) = cluster.answer(1, 2) else { panic!("a session is open") };
    let Reply::Int(client) = session[0] else { panic!("{session:?}") };
    let client = ClientId(u64::try_from(client).unwrap());
    // Each reply contains the whole value. All requests are in one log entry.
    let read = |seq| {
        let op = Op::GetEx(GetEx { key: "k".into(), expiry: Expiry::Never });
        request(2 + seq, RequestKind::from(op), Some(ClientSeq { client, seq, lowest: 1 }))
    };
    post(&mut cluster, (1..=7).map(read).collect());
    let refused = (3..=9).filter(|id| cluster.answer(1, *id).unwrap().failure().is_some()).count();
    assert!((1..7).contains(&refused), "{refused}");
    assert!(cluster.agree(&[1, 2, 3]));
}

#[test]
fn a_pipeline_of_reads_and_writes_needs_one_log_entry() {
    let mut cluster = SimulatedCluster::new(1);
    cluster.run(100);
    let log_length =
        |cluster: &SimulatedCluster| cluster.disks[&NodeId(1)].entries[&shard_of(b"k", 16)].len();
    let before = log_length(&cluster);
    cluster.submit_next(1, (0..10).flat_map(|n| [set("k", &format!("{n}")), get("k")]).collect());
    cluster.run(1);
    assert_eq!(cluster.replies_of(1).len(), 20);
    assert_eq!(log_length(&cluster), before + 1);
}

#[test]
fn a_lock_that_must_wait_shares_the_log_entry_of_the_next_command() {
    let mut cluster = SimulatedCluster::new(1);
    cluster.run(100);
    let lock = |owner: &str| {
        let (name, owner) = ("l".into(), Some(Bytes::from(owner.to_owned())));
        Op::Lock(Lock {
            name,
            mode: LockMode::Exclusive,
            owner,
            ttl: 60_000,
            wait: 60_000,
            notify: false,
            standby: false,
            within: Vec::new(),
        })
    };
    let log_length =
        |cluster: &SimulatedCluster| cluster.disks[&NodeId(1)].entries[&shard_of(b"l", 16)].len();
    cluster.submit_next(1, vec![lock("first")]);
    cluster.run_until("the lock is held", |cluster| cluster.replies_of(1).len() == 1);
    let before = log_length(&cluster);
    cluster.submit_next(1, vec![lock("second")]);
    cluster.run_some(10);
    assert_eq!(log_length(&cluster), before, "the request is not written alone");

    let unlock = Op::Unlock(Unlock { name: "l".into(), owner: Some("first".into()), token: None });
    let request = Request { id: 1, kind: RequestKind::from(unlock), client: None, after: None };
    cluster.post(1, Input::Connected { conn: 2, ordered: true, user: None });
    cluster.post(1, Input::Requests { conn: 2, requests: vec![request] });
    cluster.run_some(10);
    assert_eq!(log_length(&cluster), before + 1);
    assert_eq!(cluster.replies_of(1).len(), 3);

    cluster.submit_next(1, vec![lock("third")]);
    cluster.run(2);
    assert_eq!(log_length(&cluster), before + 2, "after a tick, the request is written alone");
}

#[test]
fn commands_that_arrive_during_a_disk_write_share_the_next_log_entry() {
    let mut cluster = SimulatedCluster::new(1);
    cluster.run(100);
    let shard = shard_of(b"k", 16);
    let log_length = |cluster: &SimulatedCluster| cluster.disks[&NodeId(1)].entries[&shard].len();
    let before = log_length(&cluster);
    cluster.suspended_commits.insert(NodeId(1));
    for _ in 0..5 {
        cluster.submit_next(1, (0..8).map(|_| set("k", "v")).collect());
        cluster.run_some(1);
    }
    assert_eq!(log_length(&cluster), before + 1);
    cluster.resume_commits();
    cluster.run(1);
    assert_eq!(log_length(&cluster), before + 2);
    assert_eq!(cluster.replies_of(1).len(), 40);
}

#[test]
fn a_connection_that_ends_frees_its_lock_for_the_next_waiter() {
    let mut cluster = SimulatedCluster::new(3);
    cluster.run(20);
    let lock = |wait| {
        Op::Lock(Lock {
            name: "db".into(),
            mode: LockMode::Exclusive,
            owner: None,
            ttl: 600_000,
            wait,
            notify: false,
            standby: false,
            within: Vec::new(),
        })
    };
    cluster.submit(1, 1, [lock(0)].into());
    cluster.run(3);
    let Reply::Int(first) = cluster.replies_of(1)[0].1 else { panic!("{:?}", cluster.replies) };
    cluster.submit(2, 1, [lock(60_000)].into());
    cluster.run(50);
    assert!(cluster.replies_of(2).is_empty(), "another client holds the lock");
    cluster.post(1, Input::Disconnected { conn: 1 });
    cluster.run(3);
    let second = cluster.replies_of(2);
    assert!(matches!(second[..], [(1, Reply::Int(token))] if token > first), "{second:?}");
}

/// A node that starts with a long log applies it in parts. Between the parts, it can receive
/// requests and send replies.
#[test]
fn a_long_log_is_applied_in_parts() {
    const VALUE: usize = 16 << 10;
    let mut cluster = SimulatedCluster::new(1);
    cluster.run(20);
    let value = "v".repeat(VALUE);
    for n in 0..200 {
        cluster.submit(1, 1 + n, vec![set("k", &value)]);
        cluster.run(1);
    }
    cluster.run(2);
    assert_eq!(cluster.replies_of(1).len(), 200);
    let before = cluster.nodes[&NodeId(1)].report();

    let disk = &cluster.disks[&NodeId(1)];
    let log = disk.entries.clone();
    let recovered = disk.recover(meta(1, &[(NodeId(1), "peer1".into())]));
    let mut engine = Engine::new(cluster.now, Config::new(7, "client1".into()), recovered);
    let mut fx = Vec::new();
    let (mut now, mut parts, mut inputs) = (cluster.now, 0, Vec::new());
    for _ in 0..40 {
        while !inputs.is_empty() || engine.has_deferred_work() {
            let from = engine.report();
            inputs.push(Input::EndOfTurn);
            inputs.drain(..).for_each(|input| engine.step(now, input, &mut fx));
            for (from, to) in from.iter().zip(engine.report()) {
                let new =
                    log[&to.shard].iter().filter(|e| (from.applied + 1..=to.applied).contains(&e.index));
                let bytes: usize = new.map(|entry| entry.data.len()).sum();
                assert!(bytes < 256 << 10, "{bytes} bytes of {:?} in one turn", to.shard);
            }
            parts += usize::from(engine.has_deferred_work());
            inputs.extend(fx.drain(..).filter_map(|effect| match effect {
                Effect::Persist(persist) => Some(Input::Persisted(persist.seq)),
                _ => None,
            }));
        }
        now.mono += TICK;
        inputs.push(Input::Tick);
    }
    assert!(parts > 10, "3 MiB must take more than {parts} parts");
    for (before, after) in before.iter().zip(engine.report()) {
        assert!(after.applied >= before.applied, "{after:?} has applied fewer entries than {before:?}");
    }
}

/// A node may cache a key with a time limit only until the key expires. The home (the leader of the
/// key's shard) decides how long the node may cache the key. It knows the time of the write only to
/// the millisecond, but must never allow too much time.
#[test]
fn a_node_serves_a_cached_key_almost_until_its_deadline_and_not_longer() {
    let mut cluster = SimulatedCluster::new(3);
    cluster.run(30);
    // The time of a write is rounded down to whole milliseconds. From now on, all writes happen
    // 0.999 ms after a whole millisecond, so rounding has the largest possible effect.
    cluster.now.mono += 999;
    let key = Bytes::from_static(b"brief");
    let shard = shard_of(&key, 16);
    let report = cluster
        .engine(1)
        .report()
        .into_iter()
        .find(|report| report.shard == shard)
        .expect("every node holds every shard");
    let home = report.leader.expect("the shard has a leader").0;
    let Op::Set(brief) = set("brief", "v") else { unreachable!() };
    let written = cluster.now.mono;
    cluster.submit_next(home, vec![Op::Set(Set { expiry: Expiry::After(100), ..brief })]);
    cluster.run(80_000 / TICK);
    let reader = home % 3 + 1;
    let asked = cluster.submit_next(reader, vec![get("brief")]);
    cluster.run(1);
    assert_eq!(cluster.answer(reader, asked), Some(Reply::Bulk("v".into())));
    let shown = cluster.cached_until[&(NodeId(reader), key)] - written;
    // By the clock of the shard, the key expires 101 ms after the write: its time to live of 100
    // ms, and 1 ms because times are rounded. The caching node may use the key for 84 % of the
    // last 20 ms, because its clock may be slower.
    assert!((96_000..=96_800).contains(&shown), "{shown} us");
}

/// If the leases of many messages end at the same time, one log entry ends only a part of them. The
/// next entry must follow at once, and not only at the next tick.
#[test]
fn expired_leases_end_without_waiting_for_ticks() {
    let mut cluster = SimulatedCluster::new(1);
    cluster.run(60);
    let mut fetch = Fetch::new(Bytes::from_static(b"jobs"), 1000);
    fetch.lease = Some(400);
    for _ in 0..4 {
        cluster.submit_next(1, (0..1000).map(|_| Op::Pub(Pub::new("jobs", "x").into())).collect());
        cluster.submit_next(1, vec![Op::Fetch(fetch.clone())]);
        cluster.run(1);
    }
    cluster.run(10);
    fetch.count = 4000;
    let nothing = cluster.submit_next(1, vec![Op::Fetch(Fetch { count: 1, ..fetch.clone() })]);
    cluster.run(1);
    assert_eq!(cluster.answer(1, nothing), Some(Reply::Nil), "all messages are leased");
    // All leases end during the next 10 ticks. If each tick caused only one log entry, it would
    // take 32 ticks to end all of them.
    cluster.run(10);
    let all =
        cluster.submit_next(1, (0..4).map(|_| Op::Fetch(Fetch { count: 1000, ..fetch.clone() })).collect());
    cluster.run(1);
    for id in all..all + 4 {
        let Some(Reply::Array(messages)) = cluster.answer(1, id) else { panic!("no messages") };
        assert_eq!(messages.len(), 1000);
    }
}

#[test]
fn a_node_that_is_being_removed_refuses_a_lock_at_once_and_says_why() {
    let mut cluster = SimulatedCluster::new(4);
    cluster.run(20);
    cluster.submit_next(1, vec![op("MEMBER REMOVE 4")]);
    cluster.run_until("node 4 loses its session", |cluster| {
        cluster.engine(1).standing_of(NodeId(4)) == Some(MemberStanding::Closing)
            && cluster.engine(4).reported_level().is_none()
    });
    cluster.run(5);
    let name = (0..).map(|n| format!("lock{n}")).find(|name| shard_of(name.as_bytes(), 16).0 == 0).unwrap();
    let lock = cluster.submit_next(4, vec![op(&format!("LOCK {name}"))]);
    cluster.run(3);
    let reply = cluster.answer(4, lock).expect("the node does not wait for a session");
    let text = reply.failure().unwrap().to_string();
    assert!(text.starts_with("CLUSTERDOWN") && text.contains("node 4 is being removed"), "{text}");
}

#[test]
fn a_batch_of_gets_brings_its_keys_into_the_cache_unless_it_is_uncached() {
    let mut cluster = SimulatedCluster::new(3);
    cluster.run(20);
    cluster.submit_next(1, vec![set("a", "1"), op("HSET hash f v")]);
    cluster.run(3);
    let batch = || Op::Gets(["a", "missing", "hash"].map(Bytes::from).into()).into();
    let cached = |cluster: &SimulatedCluster| cluster.engine(2).metrics().cached_keys.iter().sum::<usize>();
    for (id, kind, keys) in [(1, RequestKind::Uncached(batch()), 0), (2, RequestKind::Op(batch()), 2)] {
        cluster.post(
            2,
            Input::Requests { conn: 1, requests: vec![Request { id, kind, client: None, after: None }] },
        );
        cluster.run(3);
        let Some(Reply::Array(values)) = cluster.answer(2, id) else { panic!("the batch has no values") };
        assert_eq!(values[..2], [Reply::text("1"), Reply::Nil]);
        assert!(values[2].failure().is_some(), "{values:?}");
        assert_eq!(cached(&cluster), keys);
    }
    cluster.submit_next(1, vec![set("missing", "2")]);
    cluster.run(3);
    assert_eq!(cached(&cluster), 1, "the write has invalidated its key");
}
