//! Measures the memory that a node needs for a held lock.

use std::time::Duration;

use quorate_harness::{Client, Cluster};

/// The client sends this many commands before it reads the first reply.
const WINDOW: usize = 500;
/// Before the first measurement, the test writes this many MiB. A node keeps the last 64 MiB of its
/// log in memory, so these writes bring the memory of the log to its maximum. Later growth then
/// comes only from the locks.
const LOG_MIB: usize = 128;
/// After a snapshot, the test waits for this time before it measures the memory, so that the node
/// can return freed memory to the system.
pub(crate) const SETTLE_TIME: Duration = Duration::from_secs(5);

pub(crate) fn send_all(client: &mut Client, lines: impl Iterator<Item = String>) {
    let lines: Vec<String> = lines.collect();
    for window in lines.chunks(WINDOW) {
        client.send(&window.join("\n"));
        for line in window {
            let reply = client.line();
            assert!(!reply.starts_with('-') && reply != "(nil)", "{line:.80}: {reply}");
        }
    }
}

/// Makes the node write a snapshot, so that it can free the memory of older log entries. Returns
/// the memory that the node uses afterwards, in bytes.
pub(crate) fn settled_memory(cluster: &Cluster, client: &mut Client) -> u64 {
    assert_eq!(client.ask("SNAPSHOT"), "+OK");
    std::thread::park_timeout(SETTLE_TIME);
    cluster.memory_bytes(1, "RssAnon") as u64
}

pub(crate) fn measure(locks: usize) {
    let variants = [
        ("each with its own owner", false, ""),
        ("all with one owner", true, ""),
        ("each with its own owner and NOTIFY", false, " NOTIFY"),
    ];
    for (variant, has_one_owner, options) in variants {
        let cluster = Cluster::start(1);
        let mut client = cluster.client(1);
        let value = "v".repeat(60_000);
        send_all(&mut client, (0..LOG_MIB * 16).map(|_| format!("SET k {value}")));
        let before = settled_memory(&cluster, &mut client);
        // The locks are not acquired in the alphabetical order of their names, because most
        // applications do not do this either.
        let lock = |n: usize| {
            let name = n * 7919 % locks;
            let owner = if has_one_owner { 0 } else { name };
            format!("LOCK job:{name} OWNER w:{owner} TTL 86400000{options}")
        };
        send_all(&mut client, (0..locks).map(lock));
        let after = settled_memory(&cluster, &mut client);
        println!("{locks} locks, {variant}: {} bytes of memory each", (after - before) / locks as u64);
    }
}
