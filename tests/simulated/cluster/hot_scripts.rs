//! Tests many scripts on one key. A node runs them in batches, which no client may notice.

use std::collections::BTreeSet;

use quorate_harness::resp::Value;
use quorate_thread_cluster::{Client, Setup, ThreadCluster};

/// Reads and writes in two steps, so that a lost change shows as a repeated number.
const NEXT: &str = "local n = (redis.call('get', KEYS[1]) or 0) + 1 redis.call('set', KEYS[1], n) return n";

fn eval(script: &str) -> [&str; 4] {
    ["EVAL", script, "1", "{t}n"]
}

fn number(value: &Value) -> usize {
    value.text().parse().unwrap_or_else(|_| panic!("{value}"))
}

fn start(setup: Setup) -> ThreadCluster {
    let mut cluster = ThreadCluster::start(setup);
    cluster.wait_for_preferred_leaders();
    cluster.script_time_us = 300;
    cluster
}

fn subscribe(cluster: &mut ThreadCluster) -> Client {
    let subscriber = cluster.connect(1);
    assert_eq!(cluster.ask_last(subscriber, "SUBSCRIBE news"), "subscribe news 1");
    subscriber
}

/// Sends each script on its connection while `first` runs a slow one, so that they come into one
/// batch. Returns the replies.
fn together(cluster: &mut ThreadCluster, first: Client, scripts: &[(Client, Vec<&str>)]) -> Vec<String> {
    cluster.script_time_us = 50_000;
    cluster.send_words(first, eval("return 'slow'"));
    for (client, words) in scripts {
        cluster.run_for(1000);
        cluster.send_words(*client, words);
    }
    assert_eq!(cluster.read(first).text(), "slow");
    scripts.iter().map(|(client, _)| cluster.read(*client).text()).collect()
}

/// Clients that repeat a command whose reply is a number.
#[derive(Default)]
struct Load {
    words: Vec<&'static str>,
    /// Each of them waits for a reply.
    clients: Vec<Client>,
    numbers: Vec<usize>,
    in_doubt: usize,
    refusals: usize,
}

impl Load {
    fn start(cluster: &mut ThreadCluster, words: &[&'static str], nodes: &[u64]) -> Self {
        let clients: Vec<_> = nodes.iter().map(|node| cluster.connect(*node)).collect();
        clients.iter().for_each(|client| cluster.send_words(*client, words));
        Self { words: words.to_vec(), clients, ..Self::default() }
    }

    /// Takes the replies that have arrived. Their clients send the next command if `goes_on`.
    fn serve(&mut self, cluster: &mut ThreadCluster, goes_on: bool) {
        self.clients.retain(|&client| {
            let Some(reply) = cluster.try_read(client) else {
                self.in_doubt += usize::from(!cluster.is_open(client));
                return cluster.is_open(client);
            };
            match reply.text().split(' ').next() {
                Some("-INDOUBT") => self.in_doubt += 1,
                Some("-CLUSTERDOWN" | "-TRYAGAIN") => self.refusals += 1,
                _ => self.numbers.push(number(&reply)),
            }
            if goes_on {
                cluster.send_words(client, &self.words);
            }
            goes_on
        });
    }

    /// Goes on until `result` returns a value.
    fn run_until<T>(
        &mut self,
        cluster: &mut ThreadCluster,
        mut result: impl FnMut(&mut ThreadCluster, &Self) -> Option<T>,
    ) -> T {
        cluster.run_until("a result beside the load", |cluster| {
            self.serve(cluster, true);
            result(cluster, self)
        })
    }

    /// Sends a command of another client, and goes on until its reply arrives.
    fn ask_beside(&mut self, cluster: &mut ThreadCluster, client: Client, command: &str) -> String {
        cluster.send(client, command);
        self.run_until(cluster, |cluster, _| cluster.try_read(client)).text()
    }

    fn finish(&mut self, cluster: &mut ThreadCluster) {
        cluster.run_until("the last replies", |cluster| {
            self.serve(cluster, false);
            self.clients.is_empty().then_some(())
        });
    }
}

fn total(cluster: &mut ThreadCluster, node: u64) -> usize {
    let client = cluster.connect(node);
    number(&cluster.call(client, ["GET", "{t}n"]))
}

#[test]
fn scripts_on_all_nodes_and_plain_writers_count_without_a_gap() {
    const ROUND: [&str; 3] =
        ["redis.call('incrby', KEYS[1], 1000) error('boom')", "return redis.call('get', KEYS[1]) or 0", NEXT];
    let cluster = &mut start(Setup::new(3, 1));
    let mut writers = Load::start(cluster, &["INCR", "{t}n"], &[1, 2, 3]);
    let mut scripters: Vec<_> = (0..18).map(|at| (cluster.connect(1 + at % 3), Vec::new())).collect();
    scripters.iter().for_each(|(client, _)| cluster.send_words(*client, eval(ROUND[0])));
    writers.run_until(cluster, |cluster, _| {
        for (client, replies) in &mut scripters {
            let Some(reply) = cluster.try_read(*client) else { continue };
            replies.push(reply);
            if replies.len() < 30 {
                cluster.send_words(*client, eval(ROUND[replies.len() % 3]));
            }
        }
        scripters.iter().all(|(_, replies)| replies.len() == 30).then_some(())
    });
    writers.finish(cluster);
    assert_eq!((writers.in_doubt, writers.refusals), (0, 0));
    let mut numbers = writers.numbers;
    for (_, replies) in scripters {
        let mut last = 0;
        for round in replies.chunks(3) {
            assert!(round[0].text().ends_with("boom"), "{}", round[0]);
            let seen = number(&round[1]);
            assert!(seen >= last, "a script has read {seen} after {last}");
            last = number(&round[2]);
            assert!(last > seen, "a script has read {seen} before {last}");
            numbers.push(last);
        }
    }
    numbers.sort_unstable();
    let total = total(cluster, 1);
    assert!(numbers.iter().copied().eq(1..=total), "{total}: {numbers:?}");
}

#[test]
fn a_failover_loses_and_repeats_no_script() {
    // The leader dies at several moments of a commit.
    for delay_us in (0..3000).step_by(1100) {
        let cluster = &mut start(Setup::new(3, 1));
        let leader = cluster.leader(0).expect("no node has failed");
        let mut load = Load::start(cluster, &eval(NEXT), &[1, 2, 3].repeat(6));
        load.run_until(cluster, |_, load| (load.numbers.len() >= 200).then_some(()));
        cluster.run_for(delay_us);
        cluster.kill(leader);
        let wanted = load.numbers.len() + 200;
        load.run_until(cluster, |_, load| (load.numbers.len() >= wanted).then_some(()));
        load.finish(cluster);
        let (total, Load { numbers, in_doubt, .. }) = (total(cluster, leader % 3 + 1), load);
        let distinct: BTreeSet<_> = numbers.iter().collect();
        assert_eq!(distinct.len(), numbers.len(), "two scripts have read the same value");
        assert!(distinct.last() <= Some(&&total), "a change is lost");
        assert!((numbers.len()..=numbers.len() + in_doubt).contains(&total), "{total}, {in_doubt} in doubt");
    }
}

#[test]
fn each_script_has_its_own_result_limits_and_refusal() {
    let cluster = &mut ThreadCluster::start_with(Setup::new(1, 16), |config| config.store_memory = 16 << 20);
    let (first, subscriber) = (cluster.connect(1), subscribe(cluster));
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
        let with_keys = |script| (cluster.connect(1), vec!["EVAL", script, "2", "{t}n", "{t}large"]);
        let scripts: Vec<_> = scripts.map(with_keys).collect();
        let replies = together(cluster, first, &scripts);
        for ((script, expected), reply) in cases.iter().zip(replies.iter().skip(1).step_by(2)) {
            assert!(reply.starts_with(expected), "{script}: {reply}");
        }
        let numbers: BTreeSet<u64> =
            replies.iter().step_by(2).filter_map(|reply| reply.parse().ok()).collect();
        assert_eq!(numbers.len(), cases.len() + 1, "{numbers:?}");
    }
    assert_eq!(
        cluster.call(first, ["GET", "{t}n"]).text(),
        "19",
        "13 scripts count, and 6 of the others succeed"
    );
    assert_eq!(cluster.call(first, ["DBSIZE"]).text(), "3", "the number and two items");
    assert_eq!(cluster.read(subscriber).text(), "message news yes");
}

#[test]
fn a_script_sees_the_deadline_and_not_an_earlier_time_than_the_one_before() {
    let cluster = &mut start(Setup::new(1, 1));
    let script = "local t = redis.call('time') local now = t[1] .. string.format('%06d', t[2]) \
                  local before, ttl = redis.call('get', KEYS[1]), redis.call('pttl', KEYS[1]) \
                  if ARGV[1] then redis.call('get', ARGV[1]) end \
                  redis.call('set', KEYS[1], now, 'px', 1e9) \
                  return (not before or before <= now and ttl > 9e8 and ttl <= 1e9) and 'ok'";
    let words = |at: usize| [&eval(script)[..], &["further"][..at % 2]].concat();
    let scripts: Vec<_> = (0..8).map(|at| (cluster.connect(1), words(at))).collect();
    let first = cluster.connect(1);
    assert_eq!(together(cluster, first, &scripts), ["ok"; 8]);
}

#[test]
fn a_deadline_that_passes_before_the_commit_misleads_no_later_script() {
    // The commit takes 5 ms to the leader, so the deadline has passed by then.
    let cluster = &mut start(Setup { round_trip_us: 10_000, ..Setup::new(3, 1) });
    let follower = cluster.leader(0).expect("no node has failed") % 3 + 1;
    let first = cluster.connect(follower);
    let soon = "local t = redis.call('time') local soon = t[1] * 1000 + math.floor(t[2] / 1000) + 1";
    let mut run = |early: &str, late: &str| {
        cluster.ask(first, "DEL {t}n");
        let (early, late) = (format!("{soon} {early}"), format!("{soon} {late}"));
        let scripts = [&early, &late].map(|script| (cluster.connect(follower), eval(script).to_vec()));
        let reply = together(cluster, first, &scripts).remove(1);
        (reply, cluster.ask_last(first, "PTTL {t}n"))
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
    let cluster = &mut start(Setup::new(1, 1));
    let (client, subscriber) = (cluster.connect(1), subscribe(cluster));
    cluster.call(client, ["MSET", "{t}n", "{t}a", "{t}a", "{t}b", "{t}b", "found"]);
    // A script that needs further keys twice reserves its keys.
    let script = "local name = KEYS[1] for i = 1, 3 do name = redis.call('get', name) or '{t}n' end \
                  redis.call('publish', 'news', name) return name";
    assert_eq!(cluster.call(client, eval(script)).text(), "found");
    assert_eq!(cluster.call(client, ["PUBLISH", "news", "end"]).text(), "1");
    assert_eq!(
        [cluster.read(subscriber).text(), cluster.read(subscriber).text()],
        ["message news found", "message news end"]
    );
}

#[test]
fn each_script_has_its_own_rights_and_tracking() {
    let cluster = &mut start(Setup { has_secret: true, ..Setup::new(1, 1) });
    cluster.add_user("all", "+@all ~*");
    cluster.add_user("reader", "+@all %R~{t}n");
    let [first, tracking, all] = [(); 3].map(|()| cluster.log_in(1, "all"));
    assert_eq!(cluster.call(first, ["SET", "{t}secret", "s"]).text(), "OK");
    cluster.call(tracking, ["HELLO", "3"]);
    assert_eq!(cluster.call(tracking, ["CLIENT", "TRACKING", "ON"]).text(), "OK");
    let secret = "return redis.call('get', '{t}secret')";
    let mut script = |user, script| (cluster.log_in(1, user), eval(script).to_vec());
    let scripts = [
        (all, vec!["EVAL", secret, "2", "{t}n", "{t}secret"]),
        script("reader", secret),
        script("reader", NEXT),
        script("all", NEXT),
        (tracking, eval("return redis.call('type', KEYS[1]) and 'read'").to_vec()),
    ];
    let replies = together(cluster, first, &scripts);
    assert_eq!([&replies[0], &replies[3], &replies[4]], ["s", "1", "read"]);
    assert!(replies[1..3].iter().all(|reply| reply.starts_with("-NOPERM")), "{replies:?}");
    assert_eq!(cluster.read(tracking).text(), "invalidate {t}n");
}

#[test]
fn clients_that_leave_harm_no_other_and_write_nothing_after_their_locks() {
    let cluster = &mut start(Setup::new(1, 1));
    let killer = cluster.connect(1);
    let mut load = Load::start(cluster, &eval(NEXT), &[1; 6]);
    let mut seen = Vec::new();
    // The clients leave before, during and after the run of their script.
    for delay_us in (0..1000).step_by(50) {
        let client = cluster.connect(1);
        let id = load.ask_beside(cluster, client, "CLIENT ID");
        load.ask_beside(cluster, client, "LOCK l WAIT 60000");
        let before = load.ask_beside(cluster, client, "INCRBY {t}left 0");
        cluster.send(client, "EVAL redis.call('incr',KEYS[2]) 2 {t}n {t}left");
        cluster.run_for(delay_us);
        assert_eq!(load.ask_beside(cluster, killer, &format!("CLIENT KILL ID {id}")), "1");
        load.ask_beside(cluster, killer, "LOCK l WAIT 60000");
        let after = load.ask_beside(cluster, killer, "INCRBY {t}left 0");
        let until_us = cluster.now_us() + 1000;
        load.run_until(cluster, |cluster, _| (cluster.now_us() >= until_us).then_some(()));
        assert_eq!(load.ask_beside(cluster, killer, "UNLOCK l"), "1");
        seen.push([before, after]);
    }
    load.finish(cluster);
    assert!(seen.windows(2).all(|pair| pair[0][1] == pair[1][0]), "a write without the lock: {seen:?}");
    let has_written = BTreeSet::from_iter(seen.iter().map(|[before, after]| before != after));
    assert_eq!(has_written.len(), 2, "some scripts must be committed, and some not: {seen:?}");
    assert_eq!((load.in_doubt, load.refusals), (0, 0));
    assert_eq!(total(cluster, 1), load.numbers.len());
}
