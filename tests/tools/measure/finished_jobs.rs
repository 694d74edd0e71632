//! Measures what finished jobs cost one node: memory, disk, the start, searches, PUB and QFORGET.
//!
//! Each job has a random name, a tenant, a step and a result. It sets no key for its result, so the
//! figures are those after that key has expired.

use std::io::{BufReader, Write};
use std::net::TcpStream;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_harness::releases::{status_field, wait_for_level};
use quorate_harness::resp::{Value, encode, read_value};
use quorate_harness::rng::Rng;
use quorate_harness::{Cluster, micros};

use crate::history::cpu_ns;
use crate::lock_memory::SETTLE_TIME;

/// The jobs of one pipeline.
const BATCH: usize = 500;
const BODY_BYTES: usize = 200;
const STEP_BYTES: usize = 50;
const RESULT_BYTES: usize = 100;
const TENANTS: usize = 1000;
const LOOKUPS: usize = 1000;
const TIMED_PUBS_MAX: usize = 100_000;
const WEEK_MS: u64 = 604_800_000;

#[derive(Debug, clap::Args)]
pub(crate) struct Flags {
    /// The number of jobs, in thousands
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u16).range(4..=60_000))]
    thousands: u16,
    /// The directory with the quorate-server to measure, from release 0.5.0 on
    #[arg(long)]
    programs: Option<PathBuf>,
    /// Keep only the names of the jobs, or only their events
    #[arg(long)]
    only: Option<Kept>,
}

#[derive(Debug, Clone, Copy, PartialEq, clap::ValueEnum)]
enum Kept {
    Names,
    Events,
}

pub(crate) fn measure(flags: &Flags) {
    let jobs = usize::from(flags.thousands) * 1000;
    let has_names = flags.only != Some(Kept::Events);
    let has_events = flags.only != Some(Kept::Names);
    let mut node = Node::start(flags.programs.as_deref());
    node.ask(&format!("QSET jobs DEDUP {}ms", if has_names { WEEK_MS } else { 1 }));
    if has_events {
        node.ask(&format!("QSET jobs HISTORY {jobs} {WEEK_MS}"));
    }
    println!("{jobs} finished jobs at feature level {}", node.level);
    fill_and_restart(&mut node, jobs);
    let info = node.ask("QINFO jobs");
    if has_events {
        assert_eq!(field(&info, "events"), jobs.to_string(), "the node must have room for all events");
        search_events(&mut node, jobs);
    }
    if has_names {
        assert_eq!(field(&info, "ids"), jobs.to_string());
        node.time("QFIND", LOOKUPS, |node| {
            for job in sample(jobs) {
                assert!(matches!(node.ask(&format!("QFIND jobs {}", name(job))), Value::Int(_)));
            }
        });
    }
    let further = jobs.min(TIMED_PUBS_MAX);
    node.time("PUB with a new name, pipelined", further, |node| {
        (jobs..jobs + further).step_by(BATCH).for_each(|first| drop(node.publish(first)));
    });
    if has_names {
        node.time("QFORGET of all finished jobs", 1, |node| {
            assert_eq!(node.ask("QFORGET jobs OLDER 0").text(), jobs.to_string());
        });
    }
}

fn fill_and_restart(node: &mut Node, jobs: usize) {
    let empty_bytes = node.memory_bytes();
    let print_memory = |when: &str, bytes: usize| {
        println!(
            "memory {when}: {} MiB, {} bytes for each job",
            bytes >> 20,
            bytes.saturating_sub(empty_bytes) / jobs
        );
    };
    // The first jobs also fill the buffers of the node, which then grow no further.
    let early = (jobs / 4).next_multiple_of(BATCH);
    node.finish(0..early);
    node.ask("SNAPSHOT");
    let early_bytes = node.memory_bytes();
    node.time("PUB, FETCH, QSTEP and ACK, pipelined", jobs - early, |node| node.finish(early..jobs));
    node.ask("SNAPSHOT");
    let full_bytes = node.memory_bytes();
    print_memory("with buffers", full_bytes);
    println!("memory of a further job: {} bytes", full_bytes.saturating_sub(early_bytes) / (jobs - early));
    let directory = node.cluster.data_dir(1);
    let [snapshots, messages] =
        ["snapshots", "messages"].map(|name| file_bytes(&directory.join(name)) / jobs as u64);
    println!(
        "disk: {} MiB with the log; for each job, {snapshots} bytes of snapshots and {messages} of message files",
        file_bytes(&directory) >> 20
    );
    node.restart();
    print_memory("after the start", node.memory_bytes());
}

fn search_events(node: &mut Node, jobs: usize) {
    let mut events = Vec::new();
    node.time("QHISTORY NAME", LOOKUPS, |node| {
        events.extend(sample(jobs).flat_map(|job| node.events(&format!("NAME {}", name(job)))));
    });
    assert_eq!(events.len(), LOOKUPS);
    node.time("QHISTORY JOB", LOOKUPS, |node| {
        for event in &events {
            assert_eq!(node.events(&format!("JOB {}", field(event, "first_id"))).len(), 1);
        }
    });
    node.time(&format!("QHISTORY TENANT, all {} events", jobs / TENANTS), 1, |node| {
        assert_eq!(node.events("TENANT customer-7").len(), jobs / TENANTS);
    });
    assert!(events.iter().all(|event| field(event, "result").len() == RESULT_BYTES));
    let [since, until] = [jobs / 2, jobs / 2 + LOOKUPS]
        .map(|job| field(&node.events(&format!("NAME {}", name(job)))[0], "ended_at"));
    node.time("QHISTORY SINCE UNTIL", 1, |node| {
        events = node.events(&format!("SINCE {since} UNTIL {until}"))
    });
    println!("  this range in the middle of the history has {} events", events.len());
}

fn sample(jobs: usize) -> impl Iterator<Item = usize> {
    (0..jobs).step_by(jobs / LOOKUPS)
}

/// Returns 24 to 48 random digits, which are always the same for a job.
fn name(job: usize) -> String {
    let mut rng = Rng::new(job as u64, 0);
    let mut name = format!("{:016x}{:016x}{:016x}", rng.draw(), rng.draw(), rng.draw());
    name.truncate(24 + rng.index(25));
    name
}

fn field(map: &Value, name: &str) -> String {
    let pair = map.elements().as_chunks::<2>().0.iter().find(|pair| pair[0].text() == name);
    pair.unwrap_or_else(|| panic!("no {name} in {map}"))[1].text()
}

fn file_bytes(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| file_bytes(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0, |file| file.len()),
    }
}

struct Node {
    cluster: Cluster,
    /// The clients of the harness give up after a minute, which a large node may exceed.
    stream: BufReader<TcpStream>,
    level: u64,
}

/// Returns `None` unless the node answers a read.
fn connect(cluster: &Cluster) -> Option<BufReader<TcpStream>> {
    let mut stream = TcpStream::connect(cluster.address(1)).ok()?;
    stream.set_nodelay(true).ok()?;
    stream.write_all(&encode(["QINFO", "jobs"])).ok()?;
    let mut stream = BufReader::new(stream);
    (!matches!(read_value(&mut stream)?, Value::Error(_))).then_some(stream)
}

impl Node {
    fn start(programs: Option<&Path>) -> Self {
        let mut cluster = Cluster::plan(1);
        if let Some(directory) = programs {
            cluster.set_program(1, &directory.join("quorate-server"));
        }
        cluster.spawn_all();
        let level = status_field(&cluster, 1, "reported_level").parse().expect("a level is a number");
        wait_for_level(&cluster, 1, level);
        Self { stream: connect(&cluster).expect("the node is ready"), cluster, level }
    }

    fn restart(&mut self) {
        self.cluster.kill(1);
        let start_us = micros();
        self.cluster.spawn(1);
        self.stream = loop {
            if let Some(stream) = connect(&self.cluster) {
                break stream;
            }
            assert!(self.cluster.take_exit(1).is_none(), "the node has ended: {}", self.cluster.log(1));
            std::thread::park_timeout(Duration::from_millis(10));
        };
        let cpu_ms = cpu_ns(self.cluster.pid(1)) / 1_000_000;
        println!("start until the first read: {} ms, {cpu_ms} ms of CPU", (micros() - start_us) / 1000);
    }

    fn memory_bytes(&self) -> usize {
        std::thread::park_timeout(SETTLE_TIME);
        self.cluster.memory_bytes(1, "RssAnon")
    }

    /// Prints the time and the node's CPU time for each of the `count` operations in `work`.
    fn time(&mut self, what: &str, count: usize, work: impl FnOnce(&mut Self)) {
        let start_cpu_ns = cpu_ns(self.cluster.pid(1));
        let start_us = micros();
        work(self);
        let each_us = (micros() - start_us) as f64 / count as f64;
        let cpu_us = cpu_ns(self.cluster.pid(1)).saturating_sub(start_cpu_ns) as f64 / 1e3 / count as f64;
        println!("{what}: {each_us:.2} us, {cpu_us:.2} us of CPU");
    }

    fn pipeline(&mut self, lines: &[String]) -> Vec<Value> {
        let requests = Vec::from_iter(lines.iter().map(|line| encode(line.split(' '))));
        self.stream.get_mut().write_all(&requests.concat()).expect("the node runs");
        let read = |line| match read_value(&mut self.stream).expect("the node replies") {
            Value::Error(text) => panic!("{line:.40} gets -{text}"),
            reply => reply,
        };
        lines.iter().map(read).collect()
    }

    fn ask(&mut self, line: &str) -> Value {
        self.pipeline(&[line.to_owned()]).remove(0)
    }

    /// Publishes a batch, and returns its IDs.
    fn publish(&mut self, first: usize) -> Vec<Value> {
        let body = "b".repeat(BODY_BYTES);
        let line = |job| format!("PUB jobs {body} NAME {} TENANT customer-{}", name(job), job % TENANTS);
        self.pipeline(&Vec::from_iter((first..first + BATCH).map(line)))
    }

    fn finish(&mut self, jobs: Range<usize>) {
        let step = "s".repeat(STEP_BYTES);
        let result = "r".repeat(RESULT_BYTES) + " HISTORY";
        for first in jobs.step_by(BATCH) {
            let ids = Vec::from_iter(self.publish(first).iter().map(Value::text));
            self.ask(&format!("FETCH jobs COUNT {BATCH} LEASE 3600000 WORKER worker-7.example.com:4711"));
            let steps = ids.iter().map(|id| format!("QSTEP jobs {id}@1 charge {step}"));
            let acks = ids.iter().map(|id| format!("ACK jobs {id}@1 RESULT {result}"));
            let replies = self.pipeline(&Vec::from_iter(steps.chain(acks)));
            assert!(replies.iter().all(|reply| *reply == Value::Int(1)), "a delivery is stale");
        }
    }

    /// Returns the events of all pages.
    fn events(&mut self, options: &str) -> Vec<Value> {
        let mut cursor = "0".to_owned();
        let mut events = Vec::new();
        loop {
            let page = self.ask(&format!("QHISTORY jobs CURSOR {cursor} {options}"));
            events.extend_from_slice(page.elements()[1].elements());
            cursor = page.elements()[0].text();
            if cursor == "0" {
                return events;
            }
        }
    }
}
