//! Measures how long clients wait when a leader is stopped (SIGTERM).

use std::sync::atomic::{AtomicBool, Ordering};

use quorate_harness::{Client, Cluster, millis};

use crate::leaders_and_terms::{key_of, settle};

/// Sends one SET after the other until `over` is true. Returns the longest wait for a reply in
/// milliseconds, the number of replies, and the replies that were not OK.
fn write(mut client: Client, key: &str, over: &AtomicBool) -> (u64, u64, Vec<String>) {
    let (mut longest, mut answers, mut bad) = (0, 0, Vec::new());
    while !over.load(Ordering::Relaxed) {
        let sent = millis();
        let answer = client.try_ask_line(&format!("SET {key} {sent}")).expect("the node runs");
        longest = longest.max(millis() - sent);
        answers += 1;
        if answer != "+OK" {
            bad.push(answer);
        }
    }
    (longest, answers, bad)
}

pub(crate) fn measure(rounds: usize) {
    let mut cluster = Cluster::plan(3).sharded().with_default_timing().spawned();
    let (mut during_stop, mut undisturbed, mut exits) = (Vec::new(), Vec::new(), Vec::new());
    for round in 0..rounds {
        let leaders = settle(&cluster);
        let victim = round % 3 + 1;
        let led: Vec<u16> =
            leaders.iter().filter(|(_, leader)| **leader == victim).map(|(p, _)| *p).collect();
        for stop in [false, true] {
            let over = AtomicBool::new(false);
            std::thread::scope(|scope| {
                let mut writers = Vec::new();
                for node in (1..=3).filter(|node| *node != victim) {
                    for &shard in &led {
                        let (client, over) = (cluster.client(node), &over);
                        writers.push(scope.spawn(move || write(client, &key_of(shard), over)));
                    }
                }
                std::thread::park_timeout(std::time::Duration::from_millis(500));
                if stop {
                    let at = millis();
                    assert_eq!(cluster.stop(victim), Some(0), "the node exits with code 0");
                    exits.push(millis() - at);
                }
                std::thread::park_timeout(std::time::Duration::from_millis(500));
                over.store(true, Ordering::Relaxed);
                for writer in writers {
                    let (longest, answers, bad) = writer.join().expect("a writer does not panic");
                    if stop { &mut during_stop } else { &mut undisturbed }.push(longest);
                    if !bad.is_empty() {
                        println!(
                            "round {round}: {} of {answers} replies were not OK, for example {:?}",
                            bad.len(),
                            bad.first()
                        );
                    }
                }
            });
        }
        cluster.spawn(victim);
        cluster.wait_ready(victim);
    }
    report("ms, longest wait of each client in a second of writing, without a stop", undisturbed);
    report("ms, longest wait of each client while the leader of its key stops", during_stop);
    report("ms from SIGTERM to the exit of the process", exits);
}

/// Prints a summary of measured values: their number, median, 90th percentile and maximum.
fn report(what: &str, mut values: Vec<u64>) {
    values.sort_unstable();
    let at = |part: usize| values.get((values.len() * part / 100).min(values.len().saturating_sub(1)));
    let show = |value: Option<&u64>| value.map_or_else(|| "-".to_owned(), u64::to_string);
    println!(
        "{what}: n {}, median {}, p90 {}, max {}",
        values.len(),
        show(at(50)),
        show(at(90)),
        show(values.last())
    );
}
