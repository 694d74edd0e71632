//! Checks on real nodes that the reported parts of the memory and the disk are right, and that
//! freed memory neither returns by itself nor stops the workers.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use quorate_harness::metrics::{metric, metrics};
use quorate_harness::resp::RespClient;
use quorate_harness::rng::Rng;
use quorate_harness::{Cluster, poll, quorate};
use serde_json::Value;

const HOUR_MS: u64 = 3_600_000;
const MIB: u64 = 1 << 20;

struct Node {
    cluster: Cluster,
    client: RespClient,
    rng: Rng,
}

impl Node {
    fn start(max_memory: &'static str) -> Self {
        let mut cluster = Cluster::plan(1);
        cluster.shards = 2;
        cluster.flags = vec!["--max-memory", max_memory];
        cluster.spawn_all();
        let client = cluster.resp_client(1);
        Self { cluster, client, rng: Rng::new(1, 0) }
    }

    /// Sends `count` commands, which must succeed.
    fn send(&mut self, count: usize, mut command: impl FnMut(&mut Rng) -> String) {
        for start in (0..count).step_by(500) {
            let lines: Vec<String> =
                (start..count.min(start + 500)).map(|_| command(&mut self.rng)).collect();
            let replies = self.client.pipeline(lines.iter().map(|line| line.split(' ')));
            assert_eq!(replies.iter().map(|reply| reply.text()).find(|text| text.starts_with('-')), None);
        }
    }

    fn ask(&mut self, line: &str) -> String {
        self.client.ask(line.split(' ')).text()
    }

    /// Fetches all jobs of a topic, and sends the commands that `handle` returns for each receipt.
    fn work(&mut self, topic: &str, handle: impl Fn(&mut Rng, &str) -> Vec<String>) {
        loop {
            let jobs = self.client.ask(["FETCH", topic, "COUNT", "200", "LEASE", "600000"]);
            if jobs.elements().is_empty() {
                return;
            }
            let receipts =
                jobs.elements().iter().map(|job| format!("{topic} {}@1", job.elements()[0].text()));
            let mut lines: Vec<String> =
                receipts.flat_map(|receipt| handle(&mut self.rng, &receipt)).collect();
            lines.reverse();
            self.send(lines.len(), |_| lines.pop().expect("a line is left"));
        }
    }

    fn add_keys(&mut self, count: usize) {
        self.send(count, |rng| match rng.below(4) {
            0 => {
                format!("HSET {} {} {} {} {}", name(rng), name(rng), text(rng, 64), name(rng), text(rng, 512))
            }
            1 => format!("SET {} {} PX {HOUR_MS}", name(rng), text(rng, 64)),
            _ => format!("SET {} {}", name(rng), text(rng, 4096)),
        });
    }

    fn add_backlog(&mut self, count: usize) {
        self.send(count, |rng| match rng.below(4) {
            0 => format!("PUB backlog {} TENANT t{}", text(rng, 512), rng.below(100)),
            1 => format!("PUB backlog {} DELAY {HOUR_MS}", text(rng, 64)),
            2 => format!("PUB backlog {} KEY {}", text(rng, 64), name(rng)),
            _ => format!("PUB backlog {}", text(rng, 2048)),
        });
    }

    fn add_long_options(&mut self, option: &str) {
        self.send(40_000, |rng| format!("PUB backlog job {option} {:x<240}", name(rng)));
    }

    fn add_names(&mut self, count: usize) {
        assert_eq!(self.ask(&format!("QSET named DEDUP {HOUR_MS}")), "OK");
        self.send(count, |rng| format!("PUB named job NAME {}", name(rng)));
        self.work("named", |_, job| vec![format!("ACK {job}")]);
    }

    fn add_steps(&mut self, jobs: usize) {
        self.send(jobs, |_| "PUB flows job".into());
        self.work("flows", |rng, job| {
            let steps = (0..=rng.below(6)).map(|_| format!("QSTEP {job} {} {}", name(rng), text(rng, 1024)));
            steps.chain([format!("QWAIT {job} SLEEP nap {HOUR_MS}")]).collect()
        });
    }

    fn add_events(&mut self, count: usize) {
        assert_eq!(self.ask(&format!("QSET audited HISTORY 1000000 {HOUR_MS}")), "OK");
        self.send(count, |rng| format!("PUB audited {}", text(rng, 1024)));
        self.work("audited", |_, job| vec![format!("ACK {job}")]);
    }

    /// Writes values until the node stays full. Returns the keys that it has taken.
    fn fill(&mut self, bytes: usize) -> Vec<String> {
        let (value, mut keys, mut refusals) = ("v".repeat(bytes), Vec::new(), 0);
        poll("a full node", || {
            loop {
                let names: Vec<String> = (0..50).map(|_| name(&mut self.rng)).collect();
                let replies = self.client.pipeline(names.iter().map(|key| ["SET", key, &value]));
                let before = keys.len();
                keys.extend(
                    names
                        .into_iter()
                        .zip(replies)
                        .filter(|(_, reply)| reply.text() == "OK")
                        .map(|(key, _)| key),
                );
                if keys.len() == before {
                    refusals += 1;
                    return (refusals > 20).then_some(());
                }
                refusals = 0;
            }
        });
        keys
    }

    fn parts(&self, resource: &str) -> BTreeMap<String, u64> {
        let prefix = format!("quorate_{resource}_usage_bytes{{kind=\"");
        let text = metrics(&self.cluster, 1);
        let samples = text.lines().filter_map(|line| line.strip_prefix(&prefix)?.split_once("\"} "));
        samples.map(|(kind, bytes)| (kind.to_owned(), bytes.parse().expect("a size is a number"))).collect()
    }

    /// Waits until the parts add up to what the system reports. The kind `other` is a remainder, so
    /// it does not count.
    #[allow(clippy::print_stdout, reason = "the output shows only if the test fails")]
    fn check_sums(&mut self) {
        assert_eq!(self.ask("SNAPSHOT"), "OK");
        poll("parts that add up", || {
            let totals =
                [self.cluster.memory_bytes(1, "RssAnon") as u64, disk_bytes(&self.cluster.data_dir(1))];
            let fits = |(resource, total): (&str, u64)| {
                let parts = self.parts(resource);
                println!("{resource} of {total} bytes: {parts:?}");
                let error_bytes = (parts.values().sum::<u64>() - parts["other"]).abs_diff(total);
                // On a small node, `unused` is so large that it would hide a wrong estimate.
                let used_bytes = total.saturating_sub(parts["unused"]);
                error_bytes <= (total * 15 / 100).min(used_bytes * 15 / 100 + MIB)
            };
            ["memory", "disk"].into_iter().zip(totals).all(fits).then_some(())
        });
    }

    /// The data in memory of which the node has most.
    fn largest_kind(&self) -> &'static str {
        let parts = self.parts("memory");
        ["keys", "jobs", "steps", "names", "events"]
            .into_iter()
            .max_by_key(|kind| parts[*kind])
            .expect("there are kinds")
    }

    fn wait_for_status(&self, words: &str) -> String {
        poll(words, || Some(quorate(&self.cluster, 1, &["status"]).out).filter(|out| out.contains(words)))
    }
}

fn name(rng: &mut Rng) -> String {
    format!("{:016x}{}", rng.draw(), "n".repeat(rng.index(40)))
}

/// Short texts are more frequent than long ones.
fn text(rng: &mut Rng, max_bytes: usize) -> String {
    let limit = max_bytes >> rng.below(5);
    "v".repeat(1 + rng.index(limit))
}

fn disk_bytes(path: &Path) -> u64 {
    let Ok(entries) = path.read_dir() else { return path.metadata().map_or(0, |meta| 512 * meta.blocks()) };
    entries.flatten().map(|entry| disk_bytes(&entry.path())).sum()
}

#[test]
fn the_parts_add_up_whichever_kind_is_the_largest() {
    type Fill = fn(&mut Node);
    let mixes: [(&str, Fill); 9] = [
        ("keys", |node| node.add_keys(30_000)),
        ("jobs", |node| node.add_backlog(50_000)),
        ("jobs", |node| node.add_long_options("KEY")),
        ("jobs", |node| node.add_long_options("UNIQUE")),
        ("jobs", |node| node.send(15_000, |rng| format!("PUB backlog job TENANT {} KEY k", name(rng)))),
        ("jobs", |node| node.send(30_000, |rng| format!("PUB backlog job TENANT t{}", rng.below(15_000)))),
        ("steps", |node| node.add_steps(10_000)),
        ("names", |node| node.add_names(50_000)),
        ("events", |node| node.add_events(50_000)),
    ];
    std::thread::scope(|scope| {
        for (kind, fill) in mixes {
            scope.spawn(move || {
                let mut node = Node::start("128m");
                fill(&mut node);
                node.check_sums();
                poll(kind, || (node.largest_kind() == kind).then_some(()));
            });
        }
    });
}

#[test]
fn a_mix_shows_its_largest_topics_also_after_a_restart() {
    let mut node = Node::start("128m");
    node.add_keys(4000);
    node.add_backlog(4000);
    node.add_steps(4000);
    node.add_names(10_000);
    node.add_events(6500);
    for n in 0..30 {
        node.send(n + 10, |rng| format!("PUB small{n} {}", text(rng, 4096)));
    }
    for is_restarted in [false, true] {
        node.check_sums();
        let topics = poll("the largest topics", || {
            let out = quorate(&node.cluster, 1, &["--output", "json", "show", "usage"]).out;
            let topics = serde_json::from_str::<Value>(&out).unwrap()["topics"].as_array()?.clone();
            (topics.len() >= 10).then_some(topics)
        });
        assert!(topics.len() <= 20 && topics[0]["topic"] == "flows", "{topics:?}");
        let parts = node.parts("memory");
        for (topic, kind) in [("flows", "steps"), ("named", "names"), ("audited", "events")] {
            let row = topics.iter().find(|row| row["topic"] == topic).expect("a large topic is listed");
            let bytes = row["memory_usage"][kind].as_u64().unwrap();
            assert!(bytes > MIB / 4 && bytes.abs_diff(parts[kind]) < bytes * 15 / 100, "{row} in {parts:?}");
        }
        let out = quorate(&node.cluster, 1, &["show", "usage"]).out;
        assert!(out.lines().any(|line| line.starts_with("named ") && line.contains("names")), "{out}");
        let page = node.cluster.http_with_host(1, "127.0.0.1", "GET /metrics/topics?match=fl*").unwrap();
        assert!(page.contains(r#"quorate_topic_memory_bytes{topic="flows",kind="steps"}"#), "{page}");
        assert!(!page.contains("backlog"), "{page}");
        if !is_restarted {
            node.cluster.kill(1);
            node.cluster.spawn(1);
            node.cluster.wait_ready(1);
            node.client = node.cluster.resp_client(1);
        }
    }
}

#[test]
fn a_fragmented_node_serves_workers_and_names_the_cure() {
    let mut node = Node::start("128m");
    node.send(20, |_| "PUB jobs job".into());
    let keys = node.fill(1000);
    let status = node.wait_for_status("node 1 is short of memory; the largest part is `keys`");
    assert!(status.contains("delete keys"), "{status}");

    let mut deleted = keys.iter().enumerate().filter(|(n, _)| n % 10 > 0).map(|(_, key)| key);
    node.send(deleted.clone().count(), |_| format!("DEL {}", deleted.next().unwrap()));
    poll("free memory", || (metric(&node.cluster, 1, "quorate_memory_free_bytes") > MIB).then_some(()));
    assert!(node.fill(8000).len() > 100);
    for n in 0..20 {
        for line in [format!("LOCK lock{n} OWNER worker TTL {HOUR_MS}"), "FETCH jobs".to_owned()] {
            let reply = node.ask(&line);
            assert!(!reply.starts_with('-'), "{line}: {reply}");
        }
    }
    let status = node.wait_for_status("the memory is fragmented");
    assert!(status.contains("`unused`") && status.contains("restart this node"), "{status}");

    // The node does this itself within seconds. Before that, a start repeats the deletions.
    assert!(!node.ask("SNAPSHOT").starts_with('-'));
    node.cluster.stop(1);
    node.cluster.spawn(1);
    node.cluster.wait_ready(1);
    let free = || metric(&node.cluster, 1, "quorate_memory_free_bytes");
    poll("the room that the restart has made", || (free() > 32 * MIB).then_some(()));
}

/// The kernel needs minutes to join small pages, so this checks that it may not.
#[test]
#[cfg(target_os = "linux")]
fn a_large_node_gets_no_huge_pages() {
    let mut node = Node::start("1g");
    node.add_keys(10_000);
    let read = |name| std::fs::read_to_string(format!("/proc/{}/{name}", node.cluster.pid(1))).unwrap();
    let text = read("status") + &read("smaps_rollup");
    for line in
        text.lines().filter(|line| line.starts_with("THP_enabled:") || line.starts_with("AnonHugePages:"))
    {
        assert_eq!(line.split_whitespace().nth(1), Some("0"), "{line}");
    }
}
