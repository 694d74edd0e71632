//! Tests many scripts on one key. A node runs them in batches, which no client may notice.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use quorate_harness::resp::{RespClient, Value};
use quorate_harness::users::{add_user, log_in};
use quorate_harness::{Cluster, poll};

/// Reads and writes in two steps, so that a lost change shows as a repeated number.
const NEXT: &str = "local n = (redis.call('get', KEYS[1]) or 0) + 1 redis.call('set', KEYS[1], n) return n";
/// Keeps the queue of its key busy, so that the scripts behind it come into one batch.
const SLOW: &str = "for i = 1, 3e5 do end return 'slow'";

fn eval(script: &str) -> [&str; 4] {
    ["EVAL", script, "1", "{t}n"]
}

fn number(value: &Value) -> usize {
    value.text().parse().unwrap_or_else(|_| panic!("{value}"))
}

/// Sends each script on its connection while `first` runs a slow one. Returns the replies.
fn together(first: &mut RespClient, scripts: &mut [(RespClient, Vec<&str>)]) -> Vec<String> {
    first.send(eval(SLOW));
    scripts.iter_mut().for_each(|(client, words)| client.send(&*words));
    assert_eq!(first.read().text(), "slow");
    scripts.iter_mut().map(|(client, _)| client.read().text()).collect()
}

#[test]
fn scripts_on_all_nodes_and_plain_writers_count_without_a_gap() {
    let cluster = Cluster::start(3);
    let is_done = AtomicBool::new(false);
    let mut numbers: Vec<usize> = thread::scope(|scope| {
        let (cluster, is_done) = (&cluster, &is_done);
        let write = |node| {
            scope.spawn(move || {
                let mut client = cluster.resp_client(node);
                let rounds = (0..).take_while(|_| !is_done.load(Ordering::Relaxed));
                rounds.map(|_: u64| number(&client.ask(["INCR", "{t}n"]))).collect::<Vec<_>>()
            })
        };
        let run = |at: usize| {
            scope.spawn(move || {
                let mut client = cluster.resp_client(1 + at % 3);
                let mut last = 0;
                let round = |_| {
                    let failed = client.ask(eval("redis.call('incrby', KEYS[1], 1000) error('boom')"));
                    assert!(failed.text().ends_with("boom"), "{failed}");
                    let seen = number(&client.ask(eval("return redis.call('get', KEYS[1]) or 0")));
                    assert!(seen >= last, "a script has read {seen} after {last}");
                    last = number(&client.ask(eval(NEXT)));
                    assert!(last > seen, "a script has read {seen} before {last}");
                    last
                };
                (0..10).map(round).collect::<Vec<_>>()
            })
        };
        let writers: Vec<_> = (1..=3).map(write).collect();
        let scripts: Vec<_> = (0..18).map(run).collect();
        let results: Vec<_> = scripts.into_iter().map(|thread| thread.join()).collect();
        is_done.store(true, Ordering::Relaxed);
        let results = results.into_iter().chain(writers.into_iter().map(|thread| thread.join()));
        results.flat_map(|numbers| numbers.expect("no client has failed")).collect()
    });
    numbers.sort_unstable();
    let total = number(&cluster.resp_client(1).ask(["GET", "{t}n"]));
    assert!(numbers.iter().copied().eq(1..=total), "{total}: {numbers:?}");
}

#[test]
fn a_failover_loses_and_repeats_no_script() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader(1);
    let clients: Vec<_> = (0..18).map(|at| cluster.resp_client(1 + at % 3)).collect();
    let (completed, is_done) = (AtomicUsize::new(0), AtomicBool::new(false));
    let run = |mut client: RespClient| {
        let (mut numbers, mut in_doubt) = (Vec::new(), 0);
        while !is_done.load(Ordering::Relaxed) {
            let Some(reply) = client.try_ask(eval(NEXT)) else { return (numbers, in_doubt + 1) };
            match reply.text().split(' ').next() {
                Some("-INDOUBT") => in_doubt += 1,
                Some("-CLUSTERDOWN" | "-TRYAGAIN") => {}
                _ => {
                    numbers.push(number(&reply));
                    completed.fetch_add(1, Ordering::Relaxed);
                }
            }
        }
        (numbers, in_doubt)
    };
    let await_scripts = || {
        let wanted = completed.load(Ordering::Relaxed) + 200;
        poll("further scripts", || (completed.load(Ordering::Relaxed) >= wanted).then_some(()));
    };
    let (numbers, in_doubt): (Vec<Vec<usize>>, Vec<usize>) = thread::scope(|scope| {
        let threads: Vec<_> = clients.into_iter().map(|client| scope.spawn(|| run(client))).collect();
        await_scripts();
        cluster.kill(leader);
        await_scripts();
        is_done.store(true, Ordering::Relaxed);
        threads.into_iter().map(|thread| thread.join().expect("no client has failed")).unzip()
    });
    let total = number(&cluster.resp_client(leader % 3 + 1).ask(["GET", "{t}n"]));
    let (numbers, in_doubt) = (numbers.concat(), in_doubt.iter().sum::<usize>());
    let distinct: BTreeSet<_> = numbers.iter().collect();
    assert_eq!(distinct.len(), numbers.len(), "two scripts have read the same value");
    assert!(distinct.last() <= Some(&&total), "a change is lost");
    assert!((numbers.len()..=numbers.len() + in_doubt).contains(&total), "{total}, {in_doubt} in doubt");
}

#[test]
fn each_script_has_its_own_result_limits_and_refusal() {
    let mut cluster = Cluster::plan(1);
    (cluster.flags, cluster.shards) = (vec!["--store-max-memory", "16m"], 16);
    cluster.spawn_all();
    let (mut first, mut subscriber) = (cluster.resp_client(1), cluster.client(1));
    assert_eq!(subscriber.ask("SUBSCRIBE news"), "subscribe news 1");
    let many =
        "for i = 1, 2500 do redis.call('publish', 'c', '') end redis.call('incr', KEYS[1]) return 'many'";
    let item = "redis.call('set', '{t}item' .. redis.call('incr', KEYS[1]), 'v') return 'item'";
    let cases = [
        (
            "redis.call('del', KEYS[1]) redis.call('publish', 'news', 'no') return {err = 'MINE no'}",
            "-MINE no",
        ),
        ("redis.call('incr', KEYS[1]) redis.call('publish', 'news', 'yes') return 'sent'", "sent"),
        (many, "many"),
        (many, "many"),
        ("for i = 1, 5000 do redis.call('incr', KEYS[1]) end", "-TOOBIG"),
        ("redis.call('incr', KEYS[1]) return string.rep('x', 1e5)", "xxx"),
        (item, "item"),
        (item, "item"),
        ("redis.call('incr', KEYS[1]) redis.call('set', '{other}', 1)", "-CROSSSLOT"),
        ("if", "-ERR Error compiling"),
    ];
    let too_large = [("redis.call('incr', KEYS[1]) redis.call('setrange', '{t}large', 2e6, 'x')", "-OOM")];
    for cases in [&cases[..], &too_large] {
        let scripts = cases.iter().flat_map(|(script, _)| [NEXT, *script]).chain([NEXT]);
        let with_keys = |script| (cluster.resp_client(1), vec!["EVAL", script, "2", "{t}n", "{t}large"]);
        let replies = together(&mut first, &mut scripts.map(with_keys).collect::<Vec<_>>());
        for ((script, expected), reply) in cases.iter().zip(replies.iter().skip(1).step_by(2)) {
            assert!(reply.starts_with(expected), "{script}: {reply}");
        }
        let numbers: BTreeSet<u64> =
            replies.iter().step_by(2).filter_map(|reply| reply.parse().ok()).collect();
        assert_eq!(numbers.len(), cases.len() + 1, "{numbers:?}");
    }
    assert_eq!(first.ask(["GET", "{t}n"]).text(), "19", "13 scripts count, and 6 of the others succeed");
    assert_eq!(first.ask(["DBSIZE"]).text(), "3", "the number and two items");
    assert_eq!(subscriber.line(), "message news yes");
}

#[test]
fn a_script_sees_the_deadline_and_not_an_earlier_time_than_the_one_before() {
    let cluster = Cluster::start(1);
    let script = "local t = redis.call('time') local now = t[1] .. string.format('%06d', t[2]) \
                  local before, ttl = redis.call('get', KEYS[1]), redis.call('pttl', KEYS[1]) \
                  if ARGV[1] then redis.call('get', ARGV[1]) end \
                  redis.call('set', KEYS[1], now, 'px', 1e9) \
                  return (not before or before <= now and ttl > 9e8 and ttl <= 1e9) and 'ok'";
    let words = |at: usize| [&eval(script)[..], &["further"][..at % 2]].concat();
    let mut scripts: Vec<_> = (0..8).map(|at| (cluster.resp_client(1), words(at))).collect();
    assert_eq!(together(&mut cluster.resp_client(1), &mut scripts), ["ok"; 8]);
}

#[test]
fn a_deadline_that_passes_before_the_commit_misleads_no_later_script() {
    let cluster = Cluster::start(1);
    let mut first = cluster.resp_client(1);
    let soon = "local t = redis.call('time') local soon = t[1] * 1000 + math.floor(t[2] / 1000) + 1";
    // The second script delays the commit until the deadline of the first one has passed.
    let mut run = |early: &str, late: &str| {
        first.ask(["DEL", "{t}n"]);
        let (early, late) = (format!("{soon} {early}"), format!("{soon} for i = 1, 3e5 do end {late}"));
        let mut scripts = [&early, &late].map(|script| (cluster.resp_client(1), eval(script).to_vec()));
        let reply = together(&mut first, &mut scripts).remove(1);
        (reply, first.ask(["PTTL", "{t}n"]).text())
    };
    let limiter = "if redis.call('incr', KEYS[1]) == 1 then redis.call('pexpireat', KEYS[1], soon) end";
    assert_ne!(run(limiter, limiter).1, "-1", "the counter has no TTL");
    for early in [
        "redis.call('set', KEYS[1], 'early', 'nx', 'pxat', soon)",
        "if redis.call('setnx', KEYS[1], 'early') == 1 then redis.call('getex', KEYS[1], 'pxat', soon) end",
    ] {
        let (reply, ttl) = run(early, "return redis.call('setnx', KEYS[1], 'late')");
        assert_eq!(reply == "1", ttl == "-1", "{early}: SETNX returns {reply}, and the TTL is {ttl}");
    }
}

#[test]
fn a_script_that_only_publishes_succeeds_on_a_reserved_key() {
    let cluster = Cluster::start(1);
    let (mut client, mut subscriber) = (cluster.resp_client(1), cluster.client(1));
    assert_eq!(subscriber.ask("SUBSCRIBE news"), "subscribe news 1");
    client.ask(["MSET", "{t}n", "{t}a", "{t}a", "{t}b", "{t}b", "found"]);
    // A script that needs further keys twice reserves its keys.
    let script = "local name = KEYS[1] for i = 1, 3 do name = redis.call('get', name) or '{t}n' end \
                  redis.call('publish', 'news', name) return name";
    assert_eq!(client.ask(eval(script)).text(), "found");
    assert_eq!(client.ask(["PUBLISH", "news", "end"]).text(), "1");
    assert_eq!([subscriber.line(), subscriber.line()], ["message news found", "message news end"]);
}

#[test]
fn each_script_has_its_own_rights_and_tracking() {
    let cluster = Cluster::start_secured(1);
    add_user(&cluster, "all", "+@all ~*");
    add_user(&cluster, "reader", "+@all %R~{t}n");
    let [mut first, mut tracking] = [(); 2].map(|()| log_in(&cluster, 1, "all"));
    assert_eq!(first.ask(["SET", "{t}secret", "s"]).text(), "OK");
    tracking.ask(["HELLO", "3"]);
    assert_eq!(tracking.ask(["CLIENT", "TRACKING", "ON"]).text(), "OK");
    let secret = "return redis.call('get', '{t}secret')";
    let script = |user, script| (log_in(&cluster, 1, user), eval(script).to_vec());
    let mut scripts = [
        (log_in(&cluster, 1, "all"), vec!["EVAL", secret, "2", "{t}n", "{t}secret"]),
        script("reader", secret),
        script("reader", NEXT),
        script("all", NEXT),
        (tracking, eval("return redis.call('type', KEYS[1]) and 'read'").to_vec()),
    ];
    let replies = together(&mut first, &mut scripts);
    assert_eq!([&replies[0], &replies[3], &replies[4]], ["s", "1", "read"]);
    assert!(replies[1..3].iter().all(|reply| reply.starts_with("-NOPERM")), "{replies:?}");
    assert_eq!(scripts[4].0.read().text(), "invalidate {t}n");
}

#[test]
fn clients_that_leave_harm_no_other_and_write_nothing_after_their_locks() {
    let cluster = Cluster::start(1);
    let mut killer = cluster.resp_client(1);
    let is_done = AtomicBool::new(false);
    let completed: usize = thread::scope(|scope| {
        let stay = |_| {
            scope.spawn(|| {
                let mut client = cluster.resp_client(1);
                let rounds = (0..).take_while(|_| !is_done.load(Ordering::Relaxed));
                rounds.fold(0, |count, _: u64| count + usize::from(number(&client.ask(eval(NEXT))) > 0))
            })
        };
        let threads: Vec<_> = (0..6).map(stay).collect();
        let mut leave = |_| {
            let mut client = cluster.resp_client(1);
            let id = client.ask(["CLIENT", "ID"]).text();
            client.ask(["LOCK", "l", "WAIT", "60000"]);
            let before = client.ask(["INCRBY", "{t}left", "0"]);
            client.send(["EVAL", "redis.call('incr', KEYS[2])", "2", "{t}n", "{t}left"]);
            killer.ask(["CLIENT", "KILL", "ID", &id]);
            killer.ask(["LOCK", "l", "WAIT", "60000"]);
            let after = killer.ask(["INCRBY", "{t}left", "0"]);
            killer.ask(["UNLOCK", "l"]);
            [before, after]
        };
        let seen: Vec<[Value; 2]> = (0..20).map(&mut leave).collect();
        is_done.store(true, Ordering::Relaxed);
        assert!(seen.windows(2).all(|pair| pair[0][1] == pair[1][0]), "a write without the lock: {seen:?}");
        threads.into_iter().map(|thread| thread.join().expect("no client has failed")).sum()
    });
    assert_eq!(number(&killer.ask(["GET", "{t}n"])), completed);
}
