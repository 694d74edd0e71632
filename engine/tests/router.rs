//! Tests of the router, which sends client requests to the leaders of their shards. The tests use
//! orders of events that a perfect network never produces.

use bytes::Bytes;
use quorate_engine::deliberate_bugs::ActiveBug;
use quorate_engine::effect::{Effect, Request, RequestKind};
use quorate_engine::router::Router;
use quorate_protocol::command::{Command, parse};
use quorate_protocol::id::{Boot, ClientId, ClientSeq, ConnId, NodeId, SessionId, ShardId};
use quorate_protocol::op::{Expiry, Op, Set, When, shard_of};
use quorate_protocol::peer::{Answer, Forward, LostLock, Push, Response};
use quorate_protocol::reply::{Code, Reply};
use quorate_protocol::tracked_push::TrackedPush;

const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

fn set(key: &'static str) -> Op {
    let (key, value) = (Bytes::from_static(key.as_bytes()), Bytes::from_static(b"v"));
    Op::Set(Set { key, value, when: When::Always, expiry: Expiry::Never, get: false })
}

fn del(keys: [&'static str; 2]) -> Op {
    Op::Del(keys.map(|key| Bytes::from_static(key.as_bytes())).into())
}

fn request(id: u64, op: Op) -> Request {
    Request { id, kind: RequestKind::from(op), client: None, after: None }
}

/// Creates the router of node 1, with one client connection. Node 2 leads all shards in term 5.
fn router(ordered: bool) -> Router {
    let mut router = Router::new(NODES[0], Boot(1), 16, ActiveBug::default());
    router.link_up(1, NODES[1]);
    router.link_up(1, NODES[2]);
    for shard in 0..16 {
        router.set_route(1, ShardId(shard), Some(NODES[1]), 5);
    }
    router.connected(1, ordered, None);
    router
}

fn answer(request: u64, shard: ShardId, response: Response) -> Answer {
    let conn = ConnId::new(NODES[0], SessionId(0), Boot(1), 1);
    Answer { conn, request, shard, attempt: 1, response, grant: None }
}

fn forwarded_to(forwards: &[(NodeId, Forward)], shard: ShardId) -> Vec<u64> {
    let of_shard = forwards.iter().filter(|(_, forward)| forward.shard == shard);
    of_shard.flat_map(|(_, forward)| &forward.requests).map(|forwarded| forwarded.request).collect()
}

fn replies(router: &mut Router) -> Vec<(u64, Reply)> {
    let mut fx = Vec::new();
    router.take_effects(&mut fx);
    let reply = |effect| match effect {
        Effect::Reply { request, reply, .. } => Some((request, reply)),
        _ => None,
    };
    fx.into_iter().filter_map(reply).collect()
}

#[test]
fn a_backlog_waits_on_its_node_while_connections_take_turns() {
    let (shard, mut router) = (shard_of(b"a", 16), router(true));
    let write = |id, bytes| {
        let Op::Set(small) = set("a") else { unreachable!() };
        request(id, Op::Set(Set { value: vec![0; bytes].into(), ..small }))
    };
    let sent = |router: &mut Router, now| {
        router.end_turn(now);
        forwarded_to(&router.take_forwards(), shard)
    };
    (2..=3).for_each(|conn| router.connected(conn, true, None));
    router.requests(1, 1, (1..=4).map(|id| write(id, 3 << 20)).collect());
    router.requests(1, 2, vec![write(20, 100_000)]);
    router.requests(1, 3, vec![write(30, 100)]);
    assert_eq!(sent(&mut router, 1), [1, 30], "a small write needs no room");
    router.answered(1_000_000, answer(1, shard, Response::Reply(Reply::OK)));
    assert_eq!(sent(&mut router, 1_000_000), [20, 2], "the shorter write has its turn first");
    router.requests(1_000_000, 3, vec![write(31, 100_000)]);
    assert_eq!(sent(&mut router, 1_000_000), []);
    router.disconnected(1);
    assert_eq!(sent(&mut router, 1_000_000), [31], "a closed connection leaves its room");
}

#[test]
fn a_late_reply_does_not_give_a_later_read_an_older_value() {
    let (shard, mut router) = (shard_of(b"a", 16), router(true));
    router.requests(1, 1, vec![request(1, Op::Get("a".into()))]);
    router.requests(4_000_000, 1, vec![request(2, Op::Get("a".into()))]);
    router.take_forwards();
    router.tick(6_000_000);
    assert_eq!(forwarded_to(&router.take_forwards(), shard), [1, 2]);
    for (id, attempt, value) in [(1, 2, "new"), (2, 1, "old"), (2, 2, "new")] {
        router.answered(
            6_000_001,
            Answer { attempt, ..answer(id, shard, Response::Reply(Reply::text(value))) },
        );
    }
    assert_eq!(replies(&mut router), [(1, Reply::text("new")), (2, Reply::text("new"))]);
}

/// Returns the router of a ready node, with a command that needs its first session in `shard`.
fn awaiting_first_session(line: &str, shard: ShardId) -> Router {
    assert_ne!(shard, ShardId::FIRST);
    let words: Vec<Bytes> = line.split(' ').map(|word| Bytes::from(word.to_owned())).collect();
    let kind = match parse(&words) {
        Ok(Command::Op(op)) => RequestKind::from(op),
        _ => RequestKind::OpenClient(shard),
    };
    let mut router = router(true);
    router.set_session(ShardId::FIRST, Some(SessionId(1)));
    router.requests(1, 1, vec![Request { id: 1, kind, client: None, after: None }]);
    router
}

#[test]
fn a_request_outlasts_a_slow_commit_of_the_first_session_in_its_shard() {
    let shard = shard_of(b"a", 16);
    for line in ["LOCK a", "LOCK a OWNER me WAIT 1", "FETCH a", "SUB a", "SESSION OPEN"] {
        let mut router = awaiting_first_session(line, shard);
        router.tick(3_000_000);
        assert_eq!(replies(&mut router), [], "{line}");
        assert_eq!(forwarded_to(&router.take_forwards(), shard), [], "{line}");
        router.set_session(shard, Some(SessionId(2)));
        router.end_turn(3_000_000);
        assert_eq!(forwarded_to(&router.take_forwards(), shard), [1], "{line}");
    }
}

#[test]
fn the_wait_for_a_first_session_is_limited_and_ends_early_on_a_node_that_cannot_serve() {
    let shard = shard_of(b"a", 16);
    let is_refused_at = |now, fault: &dyn Fn(&mut Router)| {
        let mut router = awaiting_first_session("LOCK a", shard);
        fault(&mut router);
        router.tick(now);
        let is_down = |reply: &Reply| reply.failure().is_some_and(|it| it.code == Code::ClusterDown);
        matches!(&replies(&mut router)[..], [(1, reply)] if is_down(reply))
    };
    assert!(is_refused_at(5_100_000, &|_| ()));
    assert!(is_refused_at(700_000, &|router| router.set_route(2, shard, None, 6)));
    assert!(is_refused_at(700_000, &|router| drop(router.set_session(ShardId::FIRST, None))));
}

#[test]
fn the_requests_of_a_crowd_time_out_over_several_ticks() {
    let mut router = Router::new(NODES[0], Boot(1), 16, ActiveBug::default());
    for conn in 1..=2500 {
        router.connected(conn, true, None);
        router.requests(1, conn, vec![request(1, set("a"))]);
    }
    let mut refused_in_tick = |now| {
        router.tick(now);
        replies(&mut router).len()
    };
    assert_eq!([2; 10].map(&mut refused_in_tick), [0; 10]);
    assert_eq!([1_000_000; 10].map(&mut refused_in_tick), [250; 10]);
}

#[test]
fn a_part_that_is_sent_again_keeps_its_position_while_another_part_is_pending() {
    let (a, b) = (shard_of(b"a", 16), shard_of(b"b", 16));
    assert_ne!(a, b);
    let mut router = router(true);
    router.requests(2, 1, vec![request(1, del(["a", "b"])), request(2, set("b"))]);
    assert_eq!(forwarded_to(&router.take_forwards(), b), [1, 2]);
    router.answered(3, answer(1, b, Response::Moved));
    router.answered(3, answer(2, b, Response::Moved));
    router.set_route(4, b, Some(NODES[2]), 6);
    router.end_turn(4);
    assert_eq!(forwarded_to(&router.take_forwards(), b), [1, 2], "the requests must keep their order");
    let ok = |n| Response::Reply(Reply::Int(n));
    router.answered(5, answer(1, a, ok(1)));
    router.answered(5, answer(1, b, ok(0)));
    assert_eq!(replies(&mut router), [], "a late reply without a log entry names the first attempt");
    router.answered(5, Answer { attempt: 0, ..answer(1, b, ok(1)) });
    router.answered(5, Answer { attempt: 0, ..answer(2, b, Response::Reply(Reply::OK)) });
    assert_eq!(replies(&mut router), [(1, Reply::Int(2)), (2, Reply::OK)]);
}

#[test]
fn a_command_is_in_doubt_if_one_part_was_applied_and_another_was_not() {
    let (a, b) = (shard_of(b"a", 16), shard_of(b"b", 16));
    let mut router = router(true);
    router.requests(2, 1, vec![request(1, del(["a", "b"]))]);
    router.take_forwards();
    router.answered(3, answer(1, b, Response::Moved));
    router.tick(3);
    router.tick(1_000_000);
    assert!(replies(&mut router).is_empty(), "the other part is still pending");
    router.answered(1_000_001, answer(1, a, Response::Reply(Reply::Int(1))));
    let answered = replies(&mut router);
    let [(1, Reply::Error(failure))] = &answered[..] else { panic!("{answered:?}") };
    assert_eq!(failure.code, Code::InDoubt);
}

#[test]
fn a_request_that_waits_for_a_reply_is_sent_when_the_reply_arrives() {
    let a = shard_of(b"a", 16);
    let mut router = router(false);
    let behind = |id, after| Request { after: Some(after), ..request(id, set("a")) };
    router.requests(2, 1, vec![request(1, set("a")), behind(2, 1), behind(3, 2), behind(4, 1)]);
    assert_eq!(forwarded_to(&router.take_forwards(), a), [1]);
    router.answered(3, answer(1, a, Response::Reply(Reply::OK)));
    assert_eq!(forwarded_to(&router.take_forwards(), a), [2, 4]);
    router.answered(4, answer(4, a, Response::Reply(Reply::OK)));
    router.answered(4, answer(2, a, Response::Reply(Reply::OK)));
    assert_eq!(forwarded_to(&router.take_forwards(), a), [3]);
}

#[test]
fn if_one_shard_rejects_its_part_a_read_is_rejected_and_a_write_is_in_doubt() {
    let keys = || ["a", "b"].map(|key| Bytes::from_static(key.as_bytes())).into();
    let (a, b) = (shard_of(b"a", 16), shard_of(b"b", 16));
    for (op, expected) in [(Op::Exists(keys()), Code::ClusterDown), (del(["a", "b"]), Code::InDoubt)] {
        let mut router = router(true);
        router.requests(2, 1, vec![request(1, op)]);
        router.take_forwards();
        router.answered(3, answer(1, a, Response::Reply(Reply::Int(1))));
        let down = Reply::error(Code::ClusterDown, "no leader");
        router.answered(3, answer(1, b, Response::Reply(down)));
        let answered = replies(&mut router);
        let [(1, Reply::Error(failure))] = &answered[..] else { panic!("{answered:?}") };
        assert_eq!(failure.code, expected);
    }
}

/// The node has a replica of the shard. This replica has applied an entry of a later term, and the
/// request was in no entry before that. So the former leader can never commit the request, and it
/// is safe to send the request to the next leader.
#[test]
fn a_request_that_a_former_leader_cannot_commit_is_sent_to_the_next_leader() {
    let a = shard_of(b"a", 16);
    let mut router = router(true);
    router.hold_replica(a);
    router.set_applied(a, 5, true);
    router.requests(2, 1, vec![request(1, set("a")), request(2, set("a"))]);
    assert_eq!(forwarded_to(&router.take_forwards(), a), [1, 2]);
    router.answered(3, answer(1, a, Response::Reply(Reply::OK)));
    router.set_route(4, a, Some(NODES[2]), 6);
    router.end_turn(4);
    assert!(router.take_forwards().is_empty(), "the old leader may have committed the request");
    router.set_applied(a, 6, true);
    router.end_turn(5);
    assert_eq!(forwarded_to(&router.take_forwards(), a), [2]);
    // The router must ignore a response of the old leader to the first attempt.
    router.answered(6, answer(2, a, Response::Moved));
    assert!(router.take_forwards().is_empty());
    router.answered(7, Answer { attempt: 2, ..answer(2, a, Response::Reply(Reply::OK)) });
    assert_eq!(replies(&mut router), [(1, Reply::OK), (2, Reply::OK)]);
}

#[test]
fn a_router_that_may_have_missed_the_outcome_does_not_retry() {
    let a = shard_of(b"a", 16);
    // In these cases, the router cannot know whether the former leader committed the request, so it
    // must not send the request again: 0, the node has no replica of the shard; 1, the replica does
    // not report yet which requests took effect, as after a restart; 2, the replica skips a part of
    // the log.
    for case in 0..3 {
        let mut router = router(true);
        if case > 0 {
            router.hold_replica(a);
        }
        router.set_applied(a, 5, case != 1);
        router.requests(2, 1, vec![request(1, set("a"))]);
        router.take_forwards();
        if case == 2 {
            router.skipped(a);
        }
        router.set_route(3, a, Some(NODES[2]), 6);
        router.set_applied(a, 6, true);
        router.end_turn(4);
        router.tick(5_000_000);
        assert!(router.take_forwards().is_empty(), "case {case}");
        let answered = replies(&mut router);
        let [(1, Reply::Error(failure))] = &answered[..] else { panic!("{answered:?}") };
        assert_eq!(failure.code, Code::InDoubt, "case {case}");
    }
}

fn command(line: &str) -> Op {
    let words: Vec<Bytes> = line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
    let Ok(Command::Op(op)) = parse(&words) else { panic!("{line} is not an operation") };
    op
}

fn submit(router: &mut Router, first: u64, lines: &[&str]) {
    let requests = (first..).zip(lines).map(|(id, line)| request(id, command(line))).collect();
    router.requests(2, 1, requests);
}

/// The numbers of the requests that the router has sent since the last call, in their order.
fn sent(router: &mut Router) -> Vec<u64> {
    let forwards = router.take_forwards().into_iter();
    forwards.flat_map(|(_, forward)| forward.requests).map(|forwarded| forwarded.request).collect()
}

fn with_sessions(ordered: bool) -> Router {
    let mut router = router(ordered);
    (0..16).for_each(|shard| _ = router.set_session(ShardId(shard), Some(SessionId(7))));
    router
}

#[test]
fn a_waiting_command_delays_all_except_commands_with_a_token_or_an_attempt() {
    let lock = shard_of(b"{a}lock", 16);
    let mut router = with_sessions(true);
    submit(
        &mut router,
        1,
        &["SET {a}k 1", "LOCK {a}lock WAIT 9000", "SET {a}k 2", "UNLOCK {a}other TOKEN 5"],
    );
    assert_eq!(sent(&mut router), [1, 2], "perhaps the lock is free, and then UNLOCK must follow the SET");
    router.answered(2, answer(2, lock, Response::Waits));
    assert_eq!(sent(&mut router), [4]);
    submit(
        &mut router,
        5,
        &["ACK {a}jobs 7@1", "ACK {a}jobs 8", "RENEW {a}other TOKEN 5", "GET {a}k", "NACK {a}jobs 9@1"],
    );
    assert_eq!(sent(&mut router), [5, 7, 9]);
    let answers = [(5, Reply::Int(1)), (1, Reply::OK), (4, Reply::Int(1))];
    answers.into_iter().for_each(|(id, reply)| router.answered(3, answer(id, lock, Response::Reply(reply))));
    assert_eq!(replies(&mut router), [(1, Reply::OK)], "replies must keep their order");
    router.answered(5, answer(2, lock, Response::Reply(Reply::Int(6))));
    assert_eq!(replies(&mut router), [(2, Reply::Int(6))]);
    assert_eq!(sent(&mut router), [3, 6], "the delayed commands must keep their order");
    for id in [3, 6, 7] {
        assert!(sent(&mut router).is_empty(), "the GET waits while many requests are unanswered");
        router.answered(6, answer(id, lock, Response::Reply(Reply::Int(1))));
    }
    assert_eq!(sent(&mut router), [8]);
}

#[test]
fn lock_commands_wait_for_earlier_commands_to_other_shards() {
    let (a, b) = (shard_of(b"a", 16), shard_of(b"b", 16));
    assert_ne!(a, b);
    for line in ["UNLOCK b", "UNLOCK b TOKEN 5", "LOCK b", "LOCKINFO b"] {
        let mut router = with_sessions(true);
        submit(&mut router, 1, &["SET a 1", line, "SET a 2"]);
        assert_eq!(sent(&mut router), [1], "{line}");
        router.answered(3, answer(1, a, Response::Reply(Reply::OK)));
        assert_eq!(sent(&mut router), [2, 3], "{line} must not delay later commands");
    }
    let mut router = with_sessions(true);
    submit(&mut router, 1, &["LOCK a", "SET a 1", "UNLOCK a", "LOCK a SHARED"]);
    assert_eq!(sent(&mut router), [1, 2, 3, 4], "commands to one shard must not wait");
}

#[test]
fn a_node_session_is_opened_on_demand_and_its_loss_closes_connections_with_locks() {
    let (a, b) = (shard_of(b"a", 16), shard_of(b"b", 16));
    let mut router = router(true);
    submit(&mut router, 1, &["SET a 1", "LOCK a"]);
    assert_eq!(sent(&mut router), [1]);
    assert!(router.set_session(a, Some(SessionId(7))).is_empty());
    router.end_turn(3);
    assert_eq!(sent(&mut router), [2]);
    router.answered(4, answer(1, a, Response::Reply(Reply::OK)));
    router.answered(4, answer(2, a, Response::Reply(Reply::Int(1))));
    router.set_session(b, Some(SessionId(8)));
    submit(&mut router, 3, &["LOCK b"]);
    assert_eq!(sent(&mut router), [3]);
    router.connected(2, true, None);
    let reported = router.set_session(a, None);
    assert_eq!(
        reported,
        [(b, ConnId::new(NODES[0], SessionId(8), Boot(1), 1))],
        "the router must report the connection to the other shard"
    );
    let mut fx = Vec::new();
    router.take_effects(&mut fx);
    let closed = fx.iter().filter(|effect| matches!(effect, Effect::Close { conn: 1, .. }));
    assert_eq!(closed.count(), 1);
    assert!(router.disconnected(2).is_empty(), "a connection without locks must stay open");
}

#[test]
fn a_connection_with_a_waiting_read_is_also_reported_to_the_shard_of_its_lost_session() {
    let (mut router, shard) = (with_sessions(false), shard_of(b"a", 16));
    submit(&mut router, 1, &["LOCK a", "GETV a AFTER 0 WAIT 60000"]);
    assert_eq!(sent(&mut router), [1, 2]);
    assert_eq!(router.set_session(shard, None), [(shard, ConnId::new(NODES[0], SessionId(7), Boot(1), 1))]);
}

#[test]
fn a_client_session_belongs_to_one_shard() {
    let (a, b) = (shard_of(b"a", 16), shard_of(b"b", 16));
    let mut router = with_sessions(false);
    let client = ClientId::new(a, 9).expect("the number is small enough");
    router.requests(
        2,
        1,
        vec![Request { id: 1, kind: RequestKind::OpenClient(a), client: None, after: None }],
    );
    router.take_forwards();
    router.answered(3, answer(1, a, Response::Reply(Reply::int(client.0))));
    assert_eq!(replies(&mut router), [(1, Reply::Array(vec![Reply::int(client.0), Reply::Int(16)]))]);
    let seq = |seq| Some(ClientSeq { client, seq, lowest: 1 });
    router.requests(4, 1, vec![Request { client: seq(1), ..request(2, set("a")) }]);
    assert_eq!(forwarded_to(&router.take_forwards(), a), [2]);
    router.requests(4, 1, vec![Request { client: seq(2), ..request(3, set("b")) }]);
    assert!(forwarded_to(&router.take_forwards(), b).is_empty());
    let answered = replies(&mut router);
    let [(3, Reply::Error(failure))] = &answered[..] else { panic!("{answered:?}") };
    assert_eq!(failure.code, Code::CrossSlot);
}

#[test]
fn a_client_learns_once_that_it_has_lost_a_lock() {
    let mut router = router(true);
    let conn = ConnId::new(NODES[0], SessionId(0), Boot(1), 1);
    // The message comes from the leader and from the replica on this node.
    for token in [7, 7, 8, 7, 8] {
        router.pushed(0, conn, TrackedPush::Plain(Push::Lost(LostLock { name: "l".into(), token })));
    }
    let mut fx = Vec::new();
    router.take_effects(&mut fx);
    assert_eq!(fx.len(), 2, "{fx:?}");
}
