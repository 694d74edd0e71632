//! A subscriber extends one message for a long time, while a later one is lost on its way.

use quorate_engine::deliberate_bugs::{ActiveBug, Bug};
use quorate_harness::rng::Rng;
use quorate_thread_cluster::{Setup, ThreadCluster};

use crate::seeded::seeds;

const LEASE_MS: u64 = 8000;

/// Returns `body@attempt` for each message that the subscriber gets behind the extended one.
fn run(seed: u64, bug: Option<Bug>) -> Vec<String> {
    let mut rng = Rng::new(seed, 0);
    let nodes = rng.pick(&[3, 5]);
    let setup = Setup { seed, ..Setup::new(nodes, 4) };
    let mut cluster = ThreadCluster::start_with(setup, |config| config.bug = ActiveBug(bug));
    cluster.wait_for_preferred_leaders();
    let (leader, topic) = (cluster.leader(1).expect("a leader"), cluster.tag(1));
    let node = (leader + rng.below(nodes - 1)) % nodes + 1;
    let (producer, subscriber) = (cluster.connect(leader), cluster.connect(node));
    // A failure would make a dead letter.
    let slow = cluster.ask_last(producer, &format!("QSET {topic} MAXDELIVER 1; PUB {topic} slow"));
    cluster.send(subscriber, &format!("HELLO 3; SUB {topic} PREFETCH 9 LEASE {LEASE_MS}"));
    cluster.ask(producer, &format!("PUB {topic} before"));
    cluster.run_for(100_000 + rng.below(500_000));

    cluster.cut(leader, node, rng.chance(500));
    cluster.ask(producer, &format!("PUB {topic} lost"));
    if seed.is_multiple_of(2) {
        cluster.kill(leader);
    }
    cluster.repair();
    cluster.wait_ready();
    cluster.send(subscriber, &format!("PUB {topic} after"));
    for _ in 0..16 {
        cluster.send(subscriber, &format!("EXTEND {topic} {slow} LEASE {LEASE_MS}"));
        cluster.run_for(LEASE_MS * 1000 / 4);
    }
    let output = std::iter::from_fn(|| cluster.try_read(subscriber)).map(|value| value.text());
    let messages = output.filter(|line| line.starts_with("message ")).skip(1);
    messages.map(|line| line.rsplitn(3, ' ').take(2).collect::<Vec<_>>().join("@")).collect()
}

#[test]
fn a_lost_message_returns_and_the_others_stay_leased() {
    for seed in seeds(12) {
        assert_eq!(run(seed, None), ["before@1", "after@1", "lost@2"], "seed {seed}");
    }
}

#[test]
fn deliberate_bugs_are_found() {
    assert_eq!(run(1, Some(Bug::LostPushStaysLeased)), ["before@1", "after@1"]);
    assert!(run(1, Some(Bug::ArrivedPushReturned)).contains(&"before@2".to_owned()));
}
