//! Clients with CLIENT TRACKING cache what their scripts read, beside other writers and outages.
//!
//! A client drops a value only for an invalidation, or replaces it by a later read. After each few
//! commands the cluster becomes quiet, and then all cached values must be current. So no later
//! write can hide a missing invalidation.

use std::collections::{BTreeMap, VecDeque};

use quorate_engine::deliberate_bugs::{ActiveBug, Bug};
use quorate_harness::resp::Value;
use quorate_harness::rng::Rng;
use quorate_thread_cluster::{Client, Setup, ThreadCluster};

use crate::seeded::seeds;

const KEYS: [&str; 2] = ["a", "b"];
const ROUNDS: usize = 60;
/// Longer than a tick, and than the way of an invalidation.
const QUIET_US: u64 = 30_000;
/// Longer than an election timeout and a cache lease.
const OUTAGE_US: u64 = 600_000;
const MODES: [&str; 5] = ["ON", "ON NOLOOP", "ON NOLOOP", "ON OPTOUT", "ON BCAST"];
/// Each script has some of these steps. It returns its last read, if it has one.
const STEPS: [&str; 13] = [
    READ,
    READ,
    READ,
    READ,
    READ,
    "redis.call('set', k, ARGV[1])",
    "redis.call('set', k, ARGV[1], 'nx')",
    "redis.call('set', k, ARGV[1], 'nx', 'px', ARGV[2])",
    "redis.call('pexpire', k, ARGV[2])",
    "redis.call('persist', k)",
    "redis.call('del', k)",
    "if redis.call('get', k) then redis.call('pexpire', k, 90000) end",
    "if math.random(3) == 1 then error('failed') end",
];
const READ: &str = "seen = {redis.call('get', k)}";

struct User {
    client: Client,
    /// The keys of the unanswered commands.
    pending: VecDeque<&'static str>,
    cached: BTreeMap<String, String>,
}

impl User {
    fn new(cluster: &mut ThreadCluster, node: u64, mode: &str) -> Self {
        let client = cluster.connect(node);
        assert_eq!(cluster.ask_last(client, &format!("HELLO 3; CLIENT TRACKING {mode}")), "OK");
        Self { client, pending: VecDeque::new(), cached: BTreeMap::new() }
    }

    fn send_script(&mut self, cluster: &mut ThreadCluster, rng: &mut Rng) {
        let steps: Vec<_> = (0..rng.between(1..4)).map(|_| rng.pick(&STEPS)).collect();
        let script = format!("local k, seen = KEYS[1], {{}} {} return seen", steps.join(" "));
        let (key, value) = (rng.pick(&KEYS), rng.below(3).to_string());
        cluster.send_words(
            self.client,
            ["EVAL", &script, "1", key, &value, rng.pick(&["0", "5", "100", "9000"])],
        );
        self.pending.push_back(key);
    }

    fn receive(&mut self, cluster: &mut ThreadCluster) {
        while let Some(value) = cluster.try_read(self.client) {
            if let Value::Push(push) = &value {
                match &push[1] {
                    Value::Nil(_) => self.cached.clear(),
                    keys => keys.elements().iter().for_each(|key| drop(self.cached.remove(&key.text()))),
                }
                continue;
            }
            let key = self.pending.pop_front().expect("each reply has a command");
            if let [seen] = value.elements() {
                self.cached.insert(key.to_owned(), seen.text());
            }
        }
    }
}

/// Sends a few commands, which overlap. One node may be cut off meanwhile.
fn run_commands(cluster: &mut ThreadCluster, rng: &mut Rng, users: &mut [User], writer: Client) {
    let (mut writes, mut has_outage) = (0, false);
    for _ in 0..rng.between(1..6) {
        match rng.below(60) {
            0 => {
                cluster.isolate(rng.between(1..4), rng.chance(500));
                has_outage = true;
            }
            1..10 => {
                let (key, value) = (rng.pick(&KEYS), rng.below(3));
                writes += cluster.send(writer, &format!("SET {key} {value}"));
            }
            _ => users[rng.index(users.len())].send_script(cluster, rng),
        }
        cluster.run_for(rng.pick(&[0, 0, 500, 3000, 10_000]));
    }
    if has_outage {
        cluster.run_for(OUTAGE_US);
        cluster.repair();
    }
    for _ in 0..writes {
        cluster.read(writer);
    }
    for user in users {
        cluster.run_until("the replies to the scripts", |cluster| {
            user.receive(cluster);
            user.pending.is_empty().then_some(())
        });
    }
}

/// Returns how many cached values were compared.
fn check(seed: u64, bug: Option<Bug>) -> Result<usize, String> {
    let rng = &mut Rng::new(seed, 0);
    let setup = Setup { round_trip_us: rng.pick(&[200, 2000, 10_000]), seed, ..Setup::new(3, 1) };
    let cluster = &mut ThreadCluster::start_with(setup, |config| config.bug = ActiveBug(bug));
    let writer = cluster.connect(rng.between(1..4));
    let mut users = MODES.map(|mode| User::new(cluster, rng.between(1..4), mode));
    let mut compared = 0;
    for round in 0..ROUNDS {
        run_commands(cluster, rng, &mut users, writer);
        for key in KEYS {
            // GETV passes by the caches.
            let read = |cluster: &mut ThreadCluster| cluster.ask_last(writer, &format!("GETV {key}"));
            let reply = cluster.run_until(key, |cluster| Some(read(cluster)).filter(|r| !r.starts_with('-')));
            let value = reply.split(' ').next().expect("a text has a part");
            cluster.run_for(QUIET_US);
            for (user, mode) in users.iter_mut().zip(MODES) {
                user.receive(cluster);
                match user.cached.get(key) {
                    Some(cached) if cached != value => {
                        return Err(format!("round {round}: {mode} keeps {cached} for {key}, not {value}"));
                    }
                    cached => compared += usize::from(cached.is_some()),
                }
            }
        }
    }
    Ok(compared)
}

#[test]
fn no_client_keeps_a_stale_value_from_a_script() {
    let seeds = seeds(8);
    let check = |seed| check(seed, None).unwrap_or_else(|error| panic!("seed {seed}, {error}"));
    let compared: usize = seeds.clone().map(check).sum();
    assert!(compared >= ROUNDS / 2 * seeds.count(), "the clients could cache only {compared} values");
}

/// At some delay, the write passes the script's commit. The script's second run then only reads.
#[test]
fn with_noloop_a_failed_commit_invalidates_its_keys() {
    let cluster = &mut ThreadCluster::start(Setup { round_trip_us: 2000, ..Setup::new(3, 1) });
    let leader = cluster.leader(0).expect("no node has failed");
    let (writer, mut user) = (cluster.connect(leader), User::new(cluster, leader % 3 + 1, "ON NOLOOP"));
    let renew = "if redis.call('get', 'a') == 'old' then redis.call('pexpire', 'a', 90000) end return {}";
    for delay_us in (0..5000).step_by(250) {
        assert_eq!(cluster.ask_last(writer, "SET a old"), "OK");
        cluster.run_for(QUIET_US);
        user.receive(cluster);
        cluster.send_words(user.client, ["EVAL", "return {redis.call('get', 'a')}", "1", "a"]);
        user.pending.extend(["a", "a"]);
        cluster.run_for(QUIET_US);
        user.receive(cluster);
        assert_eq!(user.cached["a"], "old");
        cluster.send_words(user.client, ["EVAL", renew, "1", "a"]);
        cluster.run_for(delay_us);
        assert_eq!(cluster.ask_last(writer, "SET a new"), "OK");
        cluster.run_for(QUIET_US);
        user.receive(cluster);
        assert!(user.pending.is_empty() && user.cached.is_empty(), "after {delay_us} µs");
    }
}

#[test]
fn a_deliberate_bug_is_found() {
    assert!((1..20).any(|seed| check(seed, Some(Bug::WriterLineKept)).is_err()));
}
