//! Records the directories of three nodes that are killed under load, and what they have confirmed.
//!
//! Node 3 dies first, and the others drop the log that it needs. Node 2 dies next, so the log of
//! node 1 ends in entries that no other node has.
//!
//! Each line of `confirmed.txt` is `COMMAND => WORDS`: a command, and the words of the reply that
//! it must get later. `*` stands for any word, and `>N` for a number above N. Nothing in it
//! expires, because leases pause while a cluster is down.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{fs, thread};

use quorate_harness::releases::{outgrow_kept_log, reply_words, start_recorded_cluster, wait_for_level};
use quorate_harness::rng::Rng;
use quorate_harness::users::PASSWORD;
use quorate_harness::{Client, Cluster, poll};
use quorate_protocol::feature_level::FeatureLevel;

const CLIENTS: u64 = 4;
/// The clients together complete at least so many rounds between two faults.
const PHASE_ROUNDS: u64 = 24;
/// 30 days.
const LEASE_MS: u64 = 2_592_000_000;

pub(crate) fn record(out: &Path) {
    let (mut cluster, _ports) = start_recorded_cluster(FeatureLevel::NEWEST.0, out);
    (1..=3).for_each(|node| wait_for_level(&cluster, node, FeatureLevel::NEWEST.0.into()));
    let mut confirmed = kill_under_load(&mut cluster, 0, |cluster| cluster.kill(3));
    (1..=2).for_each(|node| outgrow_kept_log(&cluster, node));
    // A node keeps the log for a follower that it has heard of lately, so the first turn may be too
    // early.
    (1..=2).for_each(|node| outgrow_kept_log(&cluster, node));
    let mut late_writers: Vec<Client> = (0..16).map(|_| cluster.root(1)).collect();
    confirmed += &kill_under_load(&mut cluster, 1, |cluster| {
        cluster.kill(2);
        (0..).zip(&mut late_writers).for_each(|(n, client)| client.send(&format!("SET unconfirmed:{n} v")));
        assert!(late_writers[0].line().starts_with('-'), "one node of three confirms nothing");
        cluster.kill(1);
    });
    fs::write(out.join("confirmed.txt"), confirmed).expect("the directory is writable");
}

/// Calls `kill` while new clients of nodes 1 and 2 write. Returns what was confirmed to them.
fn kill_under_load(cluster: &mut Cluster, phase: u64, kill: impl FnOnce(&mut Cluster)) -> String {
    let (rounds, last_round) = (&AtomicU64::new(0), &AtomicU64::new(u64::MAX));
    thread::scope(|scope| {
        let writers = (0..CLIENTS).zip([1, 2].into_iter().cycle()).map(|(number, node)| {
            let mut writer = Writer::new(cluster.root(node), Rng::new(phase, number));
            scope.spawn(move || {
                while rounds.load(Ordering::Relaxed) < last_round.load(Ordering::Relaxed)
                    && writer.play_round().is_some()
                {
                    rounds.fetch_add(1, Ordering::Relaxed);
                }
                writer.confirmed
            })
        });
        let writers: Vec<_> = writers.collect();
        poll("the load", || (rounds.load(Ordering::Relaxed) >= PHASE_ROUNDS).then_some(()));
        kill(cluster);
        last_round.store(rounds.load(Ordering::Relaxed) + PHASE_ROUNDS, Ordering::Relaxed);
        writers.into_iter().map(|writer| writer.join().expect("the replies are right")).collect()
    })
}

/// A client that writes until it gets the first error. A command without a confirmation may have
/// taken effect, so a line of `confirmed` follows the last command that changes its subject.
struct Writer {
    client: Client,
    rng: Rng,
    /// The tag of its topics and counters, which puts them into one shard.
    tag: String,
    confirmed: String,
}

impl Writer {
    fn new(client: Client, mut rng: Rng) -> Self {
        Self { client, tag: format!("{{{:x}}}", rng.below(1 << 24)), rng, confirmed: String::new() }
    }

    /// Returns the last word of the reply, unless the reply has an error.
    fn ask(&mut self, lines: &str) -> Option<String> {
        let mut words = reply_words(&mut self.client, lines)?;
        assert!(!words.iter().any(|word| word == "-ERR"), "{lines}: {words:?}");
        if words.iter().any(|word| word.starts_with('-')) { None } else { words.pop() }
    }

    fn expect(&mut self, command: &str, reply: &str) {
        self.confirmed.extend([command, " => ", reply, "\n"]);
    }

    fn play_round(&mut self) -> Option<()> {
        let name = format!("{:x}", self.rng.below(1 << 40));
        let repeats = self.rng.pick(&[1, 1, 3, 20, 150]);
        let value = format!("v{name}").repeat(repeats);
        self.write_keys(&name, &value)?;
        self.write_jobs(&name, &value)?;
        self.take_locks(&name)?;
        if self.rng.chance(300) {
            self.ask(&format!("ACL SETUSER {name} on >{PASSWORD} +@all ~{name}:*"))?;
            self.expect(&format!("AUTH {name} {PASSWORD}"), "+OK");
            self.expect(&format!("EXISTS {name}:key"), "1");
            self.expect("EXISTS filler", "-NOPERM");
            self.expect("AUTH root ROOT_PASSWORD", "+OK");
        }
        Some(())
    }

    fn write_keys(&mut self, name: &str, value: &str) -> Option<()> {
        self.ask(&format!("SET {name}:key old\nSET {name}:key {value}"))?;
        self.expect(&format!("GET {name}:key"), value);
        self.ask(&format!("SET {name}:deleted v\nDEL {name}:deleted"))?;
        self.expect(&format!("EXISTS {name}:deleted"), "0");
        self.ask(&format!("HSET {name}:hash field {value}"))?;
        self.expect(&format!("HGET {name}:hash field"), value);
        Some(())
    }

    fn write_jobs(&mut self, name: &str, body: &str) -> Option<()> {
        let tag = self.tag.clone();
        let id = self.ask(&format!("PUB {tag}ready {body}"))?;
        self.expect(&format!("FETCH {tag}ready"), &format!("{id} 1 {body}"));

        let id = self.lease_job(name)?;
        self.expect(&format!("ACK {tag}work {id}@1"), "1");

        let id = self.lease_job(name)?;
        self.ask(&format!("MULTI\nACK {tag}work {id}@1\nINCRBY {tag}{name} 7\nEXEC"))?;
        self.expect(&format!("ACK {tag}work {id}"), "0");
        self.expect(&format!("GET {tag}{name}"), "7");

        let id = self.lease_job(name)?;
        self.ask(&format!("NACK {tag}work {id}@1 DEAD"))?;
        self.expect(&format!("FETCH {tag}work.dlq"), &format!("* 1 {name}"));
        Some(())
    }

    fn lease_job(&mut self, body: &str) -> Option<String> {
        let id = self.ask(&format!("PUB {}work {body}", self.tag))?;
        assert_eq!(self.ask(&format!("FETCH {}work LEASE {LEASE_MS} DETACHED", self.tag))?, body);
        Some(id)
    }

    fn take_locks(&mut self, name: &str) -> Option<()> {
        let token = self.ask(&format!("LOCK {name}:held OWNER first TTL {LEASE_MS}"))?;
        self.expect(&format!("FENCE {name}:held {token}"), "1");
        self.expect(&format!("LOCK {name}:held OWNER second"), "(nil)");
        let token = self.ask(&format!("LOCK {name}:freed OWNER first TTL {LEASE_MS}"))?;
        self.ask(&format!("UNLOCK {name}:freed OWNER first"))?;
        self.expect(&format!("LOCK {name}:freed OWNER second"), &format!(">{token}"));
        Some(())
    }
}
