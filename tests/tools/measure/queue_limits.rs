//! Tries the large limits of queues on a node with `--max-memory`, with a snapshot and a restart.

use quorate_harness::{Cluster, millis, poll};
use quorate_protocol::limits::{LEVEL_3_DEDUPE_MAX, TOPICS_MAX};

use crate::lock_memory::{send_all, settled_memory};

const JOBS: usize = 1_000_000;
/// What a job with its own KEY may need beyond one without.
const KEY_BYTES_MAX: u64 = 300;

pub(crate) fn run() {
    keyed_jobs();
    publisher_ids();
    topics();
}

fn start(max_memory: &'static str) -> Cluster {
    let mut cluster = Cluster::plan(1);
    cluster.flags = vec!["--max-memory", max_memory];
    cluster.spawn(1);
    cluster.wait_ready(1);
    cluster
}

/// Writes a snapshot and restarts the node. Returns its memory for each of `items` before that.
fn restart(cluster: &mut Cluster, what: &str, items: usize) -> u64 {
    let bytes = settled_memory(cluster, &mut cluster.client(1)) / items as u64;
    let peak_mib = cluster.memory_bytes(1, "VmHWM") >> 20;
    cluster.kill(1);
    let start_ms = millis();
    cluster.spawn(1);
    cluster.wait_ready(1);
    println!(
        "{items} {what}: {bytes} bytes each, at most {peak_mib} MiB, a restart of {} ms",
        millis() - start_ms
    );
    bytes
}

/// A name that is as long and as unordered as a UUID.
fn name(n: usize) -> String {
    format!("{:036x}", (n as u128).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835))
}

fn keyed_jobs() {
    let fill = |what, option: fn(usize) -> String| {
        let mut cluster = start("1g");
        send_all(&mut cluster.client(1), (0..JOBS).map(|n| format!("PUB jobs {n:0128}{}", option(n))));
        (restart(&mut cluster, what, JOBS), cluster)
    };
    let (plain, _) = fill("jobs", |_| String::new());
    let (keyed, cluster) = fill("jobs with their own keys", |n| format!(" KEY {}", name(n)));
    let (mut client, start_ms) = (cluster.client(1), millis());
    assert_eq!(client.ask("GROUPADD jobs second FROM START"), "+OK");
    println!("GROUPADD FROM START: {} ms", millis() - start_ms);
    let info = client.ask_all("QINFO jobs");
    assert_eq!(info.matches(&format!(" ready: {JOBS}")).count(), 2, "{info}");
    let refusal =
        (0..2).map(|n| client.ask(&format!("GROUPADD jobs g{n} FROM START"))).find(|reply| reply != "+OK");
    assert!(refusal.as_ref().is_some_and(|text| text.contains("The new group needs")), "{refusal:?}");
    assert!(keyed <= plain + KEY_BYTES_MAX);
}

fn publisher_ids() {
    let mut cluster = start("1g");
    let (mut client, publish) = (cluster.client(1), |n| format!("PUB jobs m ID {}", name(n)));
    // Without a group, the topic stores only the IDs.
    assert_eq!([client.ask("QSET jobs DEDUP 86400000"), client.ask("GROUPDEL jobs default")], ["+OK", "1"]);
    let (first, mut ids) = (client.ask(&publish(0)), 0);
    let refusal = loop {
        client.send(&Vec::from_iter((ids..ids + 500).map(publish)).join("\n"));
        let mut errors: Vec<_> =
            (0..500).map(|_| client.line()).filter(|reply| reply.starts_with('-')).collect();
        ids += 500 - errors.len();
        if let Some(error) = errors.pop() {
            break error;
        }
    };
    assert!(refusal.starts_with("-OOM") && ids > 2 * LEVEL_3_DEDUPE_MAX, "{refusal} after {ids} IDs");
    restart(&mut cluster, "publisher IDs", ids);
    let mut client = cluster.client(1);
    assert!(client.ask_all("QINFO jobs").contains(&format!("ids: {ids}")));
    assert_eq!(client.ask("QDEL jobs"), "0");
    poll("room after QDEL", || client.ask("SETRANGE k 8000000 v").parse::<u64>().ok());
    assert_ne!(poll("a new job", || client.ask(&publish(0)).parse::<u64>().ok()).to_string(), first);
}

fn topics() {
    let mut cluster = start("3g");
    send_all(&mut cluster.client(1), (0..TOPICS_MAX).map(|n| format!("PUB customer:{n} m")));
    restart(&mut cluster, "topics", TOPICS_MAX);
    let mut client = cluster.client(1);
    assert!(client.ask("PUB more m").starts_with("-QFULL this shard has 1048576 topics"));
    assert_eq!([client.ask("FETCH empty BLOCK 1ms"), client.ask("SUB empty")], ["(nil)", "+OK"]);
    let id = client.ask("PUB customer:1 bad PRIORITY 9");
    assert_eq!(client.ask("FETCH customer:1"), format!("1) {id} 1 bad"));
    assert_eq!(client.ask(&format!("NACK customer:1 {id} DEAD")), "1");
    assert!(client.ask_all("QSTATS MATCH customer:1").contains("dead: 1"));
    assert_eq!(client.ask("REDRIVE customer:1.dlq"), "1");
}
