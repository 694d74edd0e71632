//! Measures what names, histories and the option CHILDREN cost one node.
//!
//! Times are CPU times of the whole node, so they depend little on its disk and on other load.

use std::fs;
use std::ops::Range;

use quorate_harness::{Client, Cluster, millis};
use quorate_protocol::limits::ENTRIES_MAX;

use crate::lock_memory::{send_all, settled_memory};

/// The jobs of one pipeline, one FETCH and one ACK.
const BATCH: usize = 250;
const BODY_BYTES: usize = 400;
const TENANTS: usize = 1000;
/// The measurements that do not depend on the length of a history use at most this many jobs.
const JOBS_MAX: usize = 1_000_000;
const LOOKUPS: usize = 1000;
const KEEP_ALL: &str = "QSET jobs HISTORY 67108864 86400000";

pub(crate) fn measure(thousands: usize) {
    let events = thousands * 1000;
    cycles(events.min(JOBS_MAX));
    long_history(events);
    names(events.min(JOBS_MAX));
    for setting in ["QSET jobs HISTORY OFF", KEEP_ALL] {
        cancel_children(events.min(ENTRIES_MAX), setting);
    }
}

struct Node {
    cluster: Cluster,
    client: Client,
}

impl Node {
    fn start(setting: &str) -> Self {
        let cluster = Cluster::start(1);
        let mut client = cluster.client(1);
        assert_eq!(client.ask(setting), "+OK");
        Self { cluster, client }
    }

    /// Returns the CPU time that the node uses during `work`, in milliseconds.
    fn cpu_ms(&mut self, work: impl FnOnce(&mut Client)) -> f64 {
        let pid = self.cluster.pid(1);
        let before_ns = cpu_ns(pid);
        work(&mut self.client);
        cpu_ns(pid).saturating_sub(before_ns) as f64 / 1e6
    }

    fn memory_bytes(&mut self) -> u64 {
        settled_memory(&self.cluster, &mut self.client)
    }
}

pub(crate) fn cpu_ns(pid: u32) -> u64 {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).expect("the node runs");
    let of_thread = |thread: fs::DirEntry| {
        fs::read_to_string(thread.path().join("schedstat")).ok()?.split(' ').next()?.parse::<u64>().ok()
    };
    threads.flatten().filter_map(of_thread).sum()
}

/// Publishes, fetches and acknowledges these jobs.
fn process(client: &mut Client, jobs: Range<usize>, options: fn(usize) -> String) {
    for first in jobs.step_by(BATCH) {
        let publish = |n: usize| format!("PUB jobs {:x<BODY_BYTES$}{}", format!("order-{n}-"), options(n));
        let ids = client.ask_all(&Vec::from_iter((first..first + BATCH).map(publish)).join("\n"));
        client.ask_all(&format!("FETCH jobs COUNT {BATCH} WORKER worker-7.example.com:4711"));
        let ids = Vec::from_iter(ids.split_whitespace()).join(" ");
        assert_eq!(client.ask(&format!("ACK jobs {ids}")), BATCH.to_string());
    }
}

fn cycles(jobs: usize) {
    let [plain_ms, recorded_ms] = ["QSET jobs HISTORY OFF", KEEP_ALL]
        .map(|setting| Node::start(setting).cpu_ms(|client| process(client, 0..jobs, |_| String::new())));
    println!(
        "a cycle of PUB, FETCH and ACK with {BODY_BYTES} bytes: {:.2} us of CPU; with a history {:.2} us, or {:+.0} %",
        plain_ms * 1e3 / jobs as f64,
        recorded_ms * 1e3 / jobs as f64,
        (recorded_ms / plain_ms - 1.0) * 100.0
    );
}

fn labels(n: usize) -> String {
    format!(" NAME order:{n} TENANT customer-{} KEY cart-{n}", n % TENANTS)
}

fn long_history(events: usize) {
    // With so short a window, the names of ended jobs need no memory.
    let mut node = Node::start(&format!("{KEEP_ALL} DEDUP 1ms"));
    let empty_bytes = node.memory_bytes();
    // The first events fill the buffers of the node, which do not grow with the history.
    let first = events / 4;
    process(&mut node.client, 0..first, labels);
    let early_bytes = node.memory_bytes();
    process(&mut node.client, first..events, labels);
    let each = node.memory_bytes().saturating_sub(early_bytes) / (events - first) as u64;
    println!("{events} events with a name, a tenant and a key: {each} bytes of memory each");
    search(&mut node, events);

    node.cluster.kill(1);
    let start_ms = millis();
    node.cluster.spawn(1);
    node.cluster.wait_ready(1);
    let restart_ms = millis() - start_ms;
    node.client = node.cluster.client(1);
    assert!(node.client.ask_all("QINFO jobs").contains(&format!("events: {events}")));
    let each = node.memory_bytes().saturating_sub(empty_bytes) / events as u64;
    println!("after a restart of {restart_ms} ms: {each} bytes of memory each");
    search(&mut node, events);

    let (full_bytes, kept) = (node.memory_bytes(), events / 2);
    assert_eq!(node.client.ask(&format!("QSET jobs HISTORY {kept} 86400000")), "+OK");
    while !node.client.ask_all("QINFO jobs").lines().any(|line| line.ends_with(&format!("events: {kept}"))) {}
    let each = full_bytes.saturating_sub(node.memory_bytes()) / (events - kept) as u64;
    println!("dropping the older half frees {each} bytes of memory for each event");
}

/// Returns the number of events on all pages.
fn count_events(client: &mut Client, options: &str) -> usize {
    let (mut cursor, mut count) = ("0".to_owned(), 0);
    loop {
        let page = client.ask_all(&format!("QHISTORY jobs CURSOR {cursor} MAXBODY 0 {options}"));
        count += page.matches("outcome: ").count();
        let next = page.lines().next().and_then(|line| line.strip_prefix("1) "));
        next.unwrap_or_else(|| panic!("QHISTORY returns {page}")).trim().clone_into(&mut cursor);
        if cursor == "0" {
            return count;
        }
    }
}

fn search(node: &mut Node, events: usize) {
    for (options, expected) in [
        ("TENANT nobody", 0),
        ("TENANT customer-7", events / TENANTS),
        ("KEY cart-7", 1),
        ("CONTAINS order-7-", 1),
    ] {
        let ms = node.cpu_ms(|client| assert_eq!(count_events(client, options), expected));
        println!("  a search with {options}, which finds {expected}: {ms:.1} ms of CPU");
    }
    let ms = node.cpu_ms(|client| {
        for n in (0..events).step_by(events / LOOKUPS) {
            assert_eq!(count_events(client, &format!("NAME order:{n}")), 1);
        }
    });
    println!("  a search with NAME: {:.0} us of CPU", ms * 1e3 / LOOKUPS as f64);
}

fn names(jobs: usize) {
    let [plain, with_id, with_name] = ["", "ID", "NAME"].map(|option| {
        let mut node = Node::start("QSET jobs DEDUP 86400000");
        let text = |n: usize| (n as u128).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
        let publish = |n| {
            if option.is_empty() {
                "PUB jobs m".to_owned()
            } else {
                format!("PUB jobs m {option} {:036x}", text(n))
            }
        };
        send_all(&mut node.client, (0..jobs).map(publish));
        node.memory_bytes()
    });
    let each = |bytes: u64| bytes.saturating_sub(plain) / jobs as u64;
    println!(
        "a text of 36 bytes needs {} bytes of memory as an ID, and {} as a name",
        each(with_id),
        each(with_name)
    );
}

fn cancel_children(children: usize, setting: &str) {
    let mut node = Node::start(setting);
    let parent = node.client.ask("PUB jobs parent");
    node.client.ask_all("FETCH jobs LEASE 3600000");
    let spawn = |n| format!("PUB jobs child PARENT jobs {parent}@1 child-{n}");
    send_all(&mut node.client, (0..children).map(spawn));
    let ms = node.cpu_ms(|client| {
        assert_eq!(client.ask(&format!("QREMOVE jobs {parent} CHILDREN")), (children + 1).to_string());
    });
    println!("QREMOVE with {children} children, after {setting}: {ms:.1} ms of CPU until the reply");
}
