//! Tests of the memory limit for keys: a write that would exceed the limit is rejected before it is
//! proposed to Raft, or other keys are evicted for it.

use crate::simulated_cluster::{SimulatedCluster, get, op, set};
use bytes::Bytes;
use quorate_engine::effect::{Input, Request, RequestKind, TICK};
use quorate_protocol::id::NodeId;
use quorate_protocol::limits::{CONTINUED_PER_TURN_MAX, EXAMINED_PER_TURN_MAX};
use quorate_protocol::op::{Append, Commands, GetRange, Incr, MSet, Multi, Op, Rename, shard_of};
use quorate_protocol::reply::{Code, Reply};

/// The memory limit for the keys of each of the 16 shards, in bytes.
const SHARD_MEMORY_BYTES: usize = 4000;

fn cluster(evicts: bool) -> SimulatedCluster {
    cluster_with_share(SHARD_MEMORY_BYTES, evicts)
}

fn cluster_with_share(share: usize, evicts: bool) -> SimulatedCluster {
    let mut cluster = SimulatedCluster::with_bounds(3, 64 << 20, (16 * share as u64, evicts));
    cluster.run_until("all nodes have sessions", |cluster| {
        (1..=3).all(|node| cluster.engine(node).metrics().session)
    });
    cluster
}

fn call(cluster: &mut SimulatedCluster, node: u64, op: Op) -> Reply {
    let id = cluster.submit_next(node, vec![op]);
    cluster.run_until("a reply", |cluster| cluster.answer(node, id).is_some());
    cluster.answer(node, id).expect("the reply has arrived")
}

fn code(reply: &Reply) -> Option<Code> {
    reply.failure().map(|failure| failure.code)
}

/// The name of a key. The tag `{a}` puts all these keys into the same shard, which the tests fill.
fn key(n: usize) -> String {
    format!("{{a}}{n:04}")
}

fn fill(cluster: &mut SimulatedCluster) -> usize {
    let full = |cluster: &mut SimulatedCluster, n: &usize| {
        code(&call(cluster, 1 + (n % 3) as u64, set(&key(*n), &"v".repeat(100))))
    };
    let refused = (0..1000).find(|n| full(cluster, n).is_some_and(|code| code == Code::Oom));
    refused.expect("1000 keys exceed the limit")
}

#[test]
fn a_write_that_does_not_fit_is_rejected_and_other_commands_continue() {
    let mut cluster = cluster(false);
    let refused = fill(&mut cluster);
    assert!(
        refused * 211 <= SHARD_MEMORY_BYTES && (refused + 1) * 211 > SHARD_MEMORY_BYTES,
        "{refused} keys fit"
    );
    let applied = |cluster: &SimulatedCluster| {
        cluster.engine(1).report().iter().map(|report| report.applied).sum::<u64>()
    };
    let (before, first) = (
        applied(&cluster),
        cluster.submit_next(1, vec![set(&key(refused), &"v".repeat(200)), set(&key(0), "short")]),
    );
    cluster.run_until("both replies", |cluster| cluster.answer(1, first + 1).is_some());
    let Some(Reply::Error(failure)) = cluster.answer(1, first) else { panic!("the write must be rejected") };
    assert!(
        failure.to_string().starts_with("OOM command not allowed when used memory > 'maxmemory'."),
        "{failure}"
    );
    assert_eq!(
        cluster.answer(1, first + 1),
        Some(Reply::OK),
        "a write that needs no more memory must succeed, even after a rejected one"
    );
    cluster.run(10);
    assert_eq!(applied(&cluster), before + 1, "the rejected write must not be in the log");
    assert_eq!(call(&mut cluster, 2, get(&key(1))), Reply::text("v".repeat(100)));
    let range = Op::GetRange(GetRange { key: key(0).into(), start: 0, end: 1 });
    assert_eq!(call(&mut cluster, 3, range), Reply::text("sh"));
    assert_eq!(call(&mut cluster, 3, Op::Del(vec![key(1).into(), key(2).into()])), Reply::Int(2));
    assert_eq!(call(&mut cluster, 2, Op::Incr(Incr { key: key(9000).into(), by: 1 })), Reply::Int(1));
    assert_eq!(call(&mut cluster, 1, set(&key(refused), "v")), Reply::OK);
    assert_eq!(code(&call(&mut cluster, 1, set(&key(9001), &"v".repeat(400)))), Some(Code::Oom));
    assert_eq!(call(&mut cluster, 1, set("another shard", &"v".repeat(400))), Reply::OK);
    let counts = cluster.engine(1).metrics();
    assert!(counts.store_bytes <= 2 * SHARD_MEMORY_BYTES as u64 && counts.evicted == 0, "{counts:?}");
    let refusals: u64 = (1..=3).map(|node| cluster.engine(node).metrics().refused_for_room).sum();
    assert_eq!(refusals, 3);
}

#[test]
fn all_replicas_evict_the_same_least_recently_used_keys() {
    let mut cluster = cluster(true);
    let hot = [key(1), key(2), key(3)];
    for n in 0..400 {
        assert_eq!(call(&mut cluster, 1 + (n % 3) as u64, set(&key(n), &"v".repeat(100))), Reply::OK);
        for key in hot.iter().filter(|_| n >= 3) {
            assert_ne!(
                call(&mut cluster, 1, get(key)),
                Reply::Nil,
                "a frequently read key was evicted at {n}"
            );
        }
        let counts = cluster.engine(1).metrics();
        assert!(counts.store_bytes <= SHARD_MEMORY_BYTES as u64, "{counts:?}");
    }
    cluster.run(50);
    assert!(cluster.agree(&[1, 2, 3]));
    let counts = cluster.engine(2).metrics();
    assert!(counts.store_keys >= 15 && counts.evicted == 400 - counts.store_keys, "{counts:?}");
}

#[test]
fn a_large_write_waits_until_enough_keys_are_evicted() {
    let mut cluster = cluster(true);
    let small: Vec<Op> = (0..30).map(|n| set(&key(n), "v")).collect();
    let first = cluster.submit_next(2, small);
    cluster.run_until("all small keys are written", |cluster| cluster.answer(2, first + 29).is_some());
    let large = SHARD_MEMORY_BYTES - 104 - 7;
    assert_eq!(call(&mut cluster, 3, set(&key(100), &"v".repeat(large))), Reply::OK);
    // Node 1 may be a follower. With the next heartbeat it learns that the write of the large value
    // is committed, and applies it.
    cluster.run(3);
    assert_eq!(cluster.engine(1).metrics().store_keys, 1, "all other keys must be evicted");
    assert_eq!(code(&call(&mut cluster, 3, set(&key(101), &"v".repeat(large + 1)))), Some(Code::Oom));
    assert_eq!(call(&mut cluster, 3, get(&key(100))), Reply::Bulk(Bytes::from("v".repeat(large))));
    let extend = Op::Append(Append { key: key(100).into(), value: "w".into() });
    assert_eq!(
        code(&call(&mut cluster, 3, extend)),
        Some(Code::Oom),
        "a key must not be evicted for its own growth"
    );
    assert_eq!(call(&mut cluster, 3, get(&key(100))), Reply::Bulk(Bytes::from("v".repeat(large))));
    // The first SET waits for evictions. The later commands of the same connection must not
    // overtake it.
    let ops = vec![set(&key(200), &"w".repeat(large)), get(&key(200)), set(&key(200), "x"), get(&key(200))];
    let first = cluster.submit_next(1, ops);
    cluster.run_until("all replies", |cluster| cluster.answer(1, first + 3).is_some());
    let answers: Vec<_> = (first..first + 4).filter_map(|id| cluster.answer(1, id)).collect();
    let expected = [Reply::OK, Reply::text("w".repeat(large)), Reply::OK, Reply::text("x")];
    assert_eq!(answers, expected);
}

/// Reads a key through a node until the node caches it.
fn hold(cluster: &mut SimulatedCluster, reader: u64, key: &str) {
    let holds =
        |cluster: &SimulatedCluster| cluster.engine(reader).metrics().cached_keys.iter().sum::<usize>() > 0;
    for _ in 0..50 {
        assert_ne!(call(cluster, reader, get(key)), Reply::Nil);
        if holds(cluster) {
            return;
        }
        cluster.run(1);
    }
    panic!("node {reader} does not cache the key");
}

/// Returns two nodes that do not lead the shard with the test's keys, and the node that leads it.
fn others_and_home(cluster: &SimulatedCluster) -> (u64, u64, u64) {
    let shard = shard_of(key(0).as_bytes(), 16);
    let report = cluster.engine(1).report();
    let home = report.iter().find(|report| report.shard == shard).and_then(|report| report.leader);
    let home = home.expect("the shard has a leader").0;
    (home % 3 + 1, 6 - home - (home % 3 + 1), home)
}

#[test]
fn a_cached_key_is_valid_for_five_seconds_if_keys_can_be_evicted() {
    for (evicts, life) in [(true, Some(5_000_000)), (false, None)] {
        let mut cluster = cluster(evicts);
        let (reader, _, home) = others_and_home(&cluster);
        assert_eq!(call(&mut cluster, home, set(&key(1), "v")), Reply::OK);
        hold(&mut cluster, reader, &key(1));
        let until = cluster.cached_until[&(NodeId(reader), Bytes::from(key(1)))];
        let read = cluster.now.mono;
        let expected = life.map_or(u64::MAX, |life| read + life);
        assert!(until.abs_diff(expected) <= 2 * TICK, "{until}, read at {read}");
    }
}

#[test]
fn a_key_that_a_node_caches_is_evicted_and_no_more_keys_than_necessary() {
    let mut cluster = cluster(true);
    let (reader, other, home) = others_and_home(&cluster);
    assert_eq!(call(&mut cluster, home, set(&key(1), &"v".repeat(500))), Reply::OK);
    hold(&mut cluster, reader, &key(1));
    // No client reads key 1 for 8 seconds. So it is the first key that the shard evicts.
    cluster.run(8_000_000 / TICK);
    let small = (SHARD_MEMORY_BYTES - 700) / 211;
    for n in 2..2 + small {
        assert_eq!(call(&mut cluster, home, set(&key(n), &"v".repeat(100))), Reply::OK);
    }
    let before = cluster.engine(home).metrics();
    assert_eq!((before.evicted, before.store_keys), (0, 1 + small as u64));
    cluster.cut_off.insert(NodeId(reader));
    let write = cluster.submit_next(other, vec![set(&key(1000), &"w".repeat(300))]);
    cluster.run(1);
    assert_eq!(cluster.answer(other, write), None, "the write must wait for the node that caches the key");
    cluster.run(20);
    assert_eq!(cluster.answer(other, write), Some(Reply::OK));
    assert_eq!(cluster.engine(home).metrics().evicted, 1, "the eviction of one key is enough");
}

/// Creates a cluster in which 300 keys use all memory of one shard. From then on, the cluster
/// records how many requests the engine retries in one turn at most, and how many keys it examines
/// for eviction in one turn at most.
fn full_cluster() -> SimulatedCluster {
    let mut cluster = cluster_with_share(300 * 211 + 100, true);
    let all = (0..300).map(|n| set(&key(n), &"v".repeat(100))).collect();
    let first = cluster.submit_next(1, all);
    cluster.run_until("the shard is full", |cluster| cluster.answer(1, first + 299).is_some());
    cluster.turn_work = Some((|counts| [counts.continued, counts.examined], [0, 0]));
    cluster
}

fn retries(cluster: &SimulatedCluster) -> u64 {
    (1..=3).map(|node| cluster.engine(node).metrics().continued).sum()
}

#[test]
fn a_waiting_request_is_retried_only_when_it_can_continue() {
    let mut cluster = full_cluster();
    let all = (1000..2000).map(|n| set(&key(n), &"v".repeat(100))).collect();
    let first = cluster.submit_next(1, all);
    cluster.run_until("all replies", |cluster| cluster.answer(1, first + 999).is_some());
    assert!((first..first + 1000).all(|id| cluster.answer(1, id) == Some(Reply::OK)));
    // The shard retries each write at most twice: after the previous write, and after an eviction.
    let steps = retries(&cluster);
    assert!((1000..=2 * 1000).contains(&steps), "{steps} retries for 1000 waiting writes");
    let [_, examined] = cluster.turn_work.expect("the counting is enabled").1;
    assert!(examined < EXAMINED_PER_TURN_MAX as u64 + 256, "{examined} keys were examined in one turn");
}

#[test]
fn a_turn_retries_a_limited_number_of_waiting_requests() {
    let mut cluster = full_cluster();
    let count = 5 * CONTINUED_PER_TURN_MAX as u64 / 2;
    let mut ops = vec![set(&key(1000), &"v".repeat(100 * 211))];
    ops.extend((0..count).map(|_| get(&key(1000))));
    let first = cluster.submit_next(1, ops);
    cluster.run_until("all replies", |cluster| cluster.answer(1, first + count).is_some());
    assert_eq!(cluster.answer(1, first), Some(Reply::OK));
    let large = Reply::Bulk(Bytes::from("v".repeat(100 * 211)));
    assert!(
        (1..=count).all(|n| cluster.answer(1, first + n).as_ref() == Some(&large)),
        "all reads must succeed, after the write"
    );
    assert!(retries(&cluster) > count);
    let [most, _] = cluster.turn_work.expect("the counting is enabled").1;
    assert!((1..=CONTINUED_PER_TURN_MAX as u64).contains(&most), "{most} requests were retried in one turn");
}

#[test]
fn a_turn_examines_a_limited_number_of_keys_if_none_can_be_evicted() {
    let mut cluster = full_cluster();
    let conns = 2..42;
    for conn in conns.clone() {
        // Each of these writes makes all keys of the shard larger. A write cannot evict the keys
        // that it writes, so the shard must reject all these writes.
        let grown = Bytes::from("v".repeat(110));
        let pairs = (0..300).map(|n| (key(n).into(), grown.clone())).collect();
        let want = RequestKind::from(Op::MSet(MSet { pairs, absent: false }));
        cluster.post(1, Input::Connected { conn, ordered: true, user: None });
        cluster.post(
            1,
            Input::Requests {
                conn,
                requests: vec![Request { id: 1, kind: want, client: None, after: None }],
            },
        );
    }
    // From now on, a node handles all waiting inputs in one turn. So it gets all these writes
    // together.
    cluster.gathers = true;
    cluster.run_until("all replies", |cluster| {
        conns.clone().all(|conn| cluster.replies.iter().any(|reply| reply.1 == conn))
    });
    let refused = cluster.replies.iter().filter(|reply| code(&reply.3) == Some(Code::Oom)).count();
    assert_eq!(refused, conns.count());
    let [_, most] = cluster.turn_work.expect("the counting is enabled").1;
    let examined: u64 = (1..=3).map(|node| cluster.engine(node).metrics().examined).sum();
    assert!(examined > 2 * EXAMINED_PER_TURN_MAX as u64, "{examined} keys were examined");
    assert!(most < EXAMINED_PER_TURN_MAX as u64 + 256, "{most} keys were examined in one turn");
}

#[test]
fn a_transaction_needs_memory_only_for_its_net_effect() {
    let mut cluster = cluster(false);
    fill(&mut cluster);
    let value = "v".repeat(100);
    let exec = |commands| Op::Multi(Multi { watched: Vec::new(), commands: Commands(commands) }.into());
    let del = |n| Op::Del(vec![key(n).into()]);
    let add = |n| set(&key(n), &value);
    assert_eq!(code(&call(&mut cluster, 1, exec(vec![add(900), del(0)]))), None);
    let shorter = vec![set(&key(1), ""), set(&key(2), ""), set(&key(3), ""), add(901)];
    assert_eq!(code(&call(&mut cluster, 1, exec(shorter))), None);
    for too_much in
        [vec![del(4), add(902), add(903), add(904)], vec![del(4), del(4), add(4), add(902), add(903)]]
    {
        assert_eq!(code(&call(&mut cluster, 1, exec(too_much))), Some(Code::Oom));
    }
    // Only the first of these transactions frees memory.
    let first = cluster.submit_next(1, (910..915).map(|n| exec(vec![del(5), add(n)])).collect());
    cluster.run_until("all replies", |cluster| cluster.answer(1, first + 4).is_some());
    assert_eq!(cluster.answer(1, first).and_then(|reply| code(&reply)), None);
    cluster.run(10);
    assert!(cluster.engine(1).metrics().store_bytes <= SHARD_MEMORY_BYTES as u64);
}

#[test]
fn memory_that_a_command_frees_is_used_only_once() {
    let mut cluster = cluster(false);
    fill(&mut cluster);
    let add = |n| set(&key(n), &"v".repeat(100));
    let commands = Commands(vec![Op::Del(vec![key(0).into()]), add(900)]);
    let exec = Op::Multi(Multi { watched: Vec::new(), commands }.into());
    let rename = Op::Rename(Rename { from: key(1).into(), to: key(901).into(), absent: false });
    let first = cluster.submit_next(1, vec![exec, set("{a}", ""), add(0), add(1), rename, add(1)]);
    cluster.run_until("all replies", |cluster| cluster.answer(1, first + 5).is_some());
    let codes = (first..first + 6).map(|id| cluster.answer(1, id).and_then(|reply| code(&reply)));
    assert_eq!(Vec::from_iter(codes), [None, None, Some(Code::Oom), None, None, Some(Code::Oom)]);
}

/// Returns the number of rejected commands.
fn pipeline(cluster: &mut SimulatedCluster, lines: &[&str]) -> usize {
    let first = cluster.submit_next(1, lines.iter().map(|line| op(line)).collect());
    let ids = first..first + lines.len() as u64;
    cluster.run_until("all replies", |cluster| cluster.answer(1, ids.end - 1).is_some());
    cluster.run(3);
    ids.filter(|id| cluster.answer(1, *id).and_then(|reply| code(&reply)).is_some()).count()
}

#[test]
fn pipelined_writes_that_fit_are_not_rejected_and_evict_nothing() {
    for evicts in [false, true] {
        let mut cluster = cluster(evicts);
        assert_eq!(pipeline(&mut cluster, &["SETRANGE {a}kept 1999 x"]), 0);
        let refused_set = format!("SET {{a}}kept {} NX", "v".repeat(5000));
        for lines in [
            &["SETBIT {a}x 8000 1"][..],
            &["SETRANGE {a}x 1500 v"],
            &["INCRBYFLOAT {a}x 0.5"],
            &["SET {a}x v", "COPY {a}x {a}y REPLACE"],
            &["SETRANGE {a}x 1500 v", "DEL {a}x", "SETRANGE {a}y 1500 v", "DEL {a}y"],
            &["RENAME {a}kept {a}x", "RENAME {a}x {a}kept"],
            &[&refused_set],
        ] {
            assert_eq!(pipeline(&mut cluster, &lines.repeat(20)), 0, "{lines:?}");
            assert_eq!(cluster.engine(1).metrics().evicted, 0, "{lines:?}");
            pipeline(&mut cluster, &["DEL {a}x {a}y"]);
        }
    }
}

#[test]
fn pipelined_writes_cannot_exceed_the_limit_through_each_other() {
    let mut cluster = cluster(false);
    let copies = ["SETRANGE {a}x 1499 v", "COPY {a}x {a}y", "COPY {a}y {a}z"];
    assert_eq!(pipeline(&mut cluster, &copies), 1);
    let append = format!("APPEND {{a}}x {}", "v".repeat(100));
    assert_eq!(pipeline(&mut cluster, &[&append[..]; 20]), 13);
    assert_eq!(cluster.engine(1).metrics().store_bytes, 2 * (104 + 4 + 1500) + 700);
}

fn transaction(watched: &[(&'static str, u64)], lines: &[&str]) -> Op {
    let watched = watched.iter().map(|&(key, version)| (key.into(), version)).collect();
    Op::Multi(Multi { watched, commands: Commands(lines.iter().map(|line| op(line)).collect()) }.into())
}

#[test]
fn a_write_that_will_be_refused_needs_no_memory() {
    for evicts in [false, true] {
        let mut cluster = cluster(evicts);
        let lines = ["SETRANGE {a}kept 1999 x", "SET {a}w v EX 100", "LOCK {a}l", "UNLOCK {a}l"];
        assert_eq!(pipeline(&mut cluster, &lines), 0);
        let Reply::Int(id) = call(&mut cluster, 1, op("PUB {a}q job")) else { panic!("no message") };
        assert_eq!(pipeline(&mut cluster, &["FETCH {a}q", &format!("NACK {{a}}q {id}"), "FETCH {a}q"]), 0);
        let write = format!("SET {{a}}new {}", "v".repeat(3000));
        for token in [1, 99] {
            let reply = call(&mut cluster, 1, op(&format!("{write} FENCE {{a}}l {token}")));
            assert_eq!(code(&reply), Some(Code::Fenced));
        }
        for watched in [("{a}w", 0), ("{a}w", 1), ("{a}missing", 1)] {
            assert_eq!(call(&mut cluster, 1, transaction(&[watched], &[&write])), Reply::Nil);
        }
        for lines in [
            &["FENCE {a}l 1"][..],
            &["UNLOCK {a}l TOKEN 1"],
            &["ACK {a}q 1"],
            &[&format!("ACK {{a}}q {id}@1")],
            &["SETBIT {a}b 64000000 1", "DEL {a}b"].repeat(20),
        ] {
            let reply = call(&mut cluster, 1, transaction(&[], &[lines, &[&write]].concat()));
            assert_eq!(code(&reply), Some(Code::ExecAbort), "{lines:?}");
        }
        assert_eq!(cluster.engine(1).metrics().evicted, 0);
    }
}

#[test]
fn a_write_needs_memory_if_a_command_in_progress_makes_it_valid() {
    let mut cluster = cluster(false);
    assert_eq!(pipeline(&mut cluster, &["SETRANGE {a}kept 1999 x", "SET {a}w v"]), 0);
    let write = format!("SET {{a}}new {}", "v".repeat(3000));
    for ops in [
        vec![op("LOCK {a}l"), op(&format!("{write} FENCE {{a}}l 1"))],
        vec![op("DEL {a}w"), transaction(&[("{a}w", 0)], &[&write])],
    ] {
        let id = cluster.submit_next(1, ops) + 1;
        cluster.run_until("the reply", |cluster| cluster.answer(1, id).is_some());
        assert_eq!(cluster.answer(1, id).as_ref().and_then(code), Some(Code::Oom));
    }
}

#[test]
fn a_new_leader_evicts_keys_that_are_often_read_only_by_chance() {
    const KEYS: usize = 1000;
    const HOT: usize = 100;
    let mut cluster = cluster_with_share(KEYS * 211, true);
    let write = |cluster: &mut SimulatedCluster, node, keys: std::ops::Range<usize>| {
        let first = cluster.submit_next(node, keys.clone().map(|n| set(&key(n), &"v".repeat(100))).collect());
        cluster.run_until("the replies", |cluster| {
            cluster.answer(node, first + keys.len() as u64 - 1).is_some()
        });
        cluster.run(1);
    };
    let count_hot = |cluster: &mut SimulatedCluster, node| {
        call(cluster, node, Op::Exists((0..HOT).map(|n| key(n).into()).collect()))
    };
    let shard = usize::from(shard_of(b"{a}", 16).0);
    let (leader, _) = cluster.leaders()[shard].expect("the shard has a leader");
    for first in (0..KEYS).step_by(HOT) {
        write(&mut cluster, leader, first..first + HOT);
        assert_eq!(count_hot(&mut cluster, leader), Reply::int(HOT as u64));
    }
    cluster.kill(leader);
    let others = Vec::from_iter((1..=3).filter(|node| *node != leader));
    cluster.run_until("new leaders", |cluster| cluster.is_led_by(&others));
    write(&mut cluster, others[0], KEYS..KEYS + HOT);
    // A tenth of all keys is evicted.
    let left = count_hot(&mut cluster, others[0]);
    assert!(matches!(left, Reply::Int(80..)), "{left:?} of {HOT} are left");
}
