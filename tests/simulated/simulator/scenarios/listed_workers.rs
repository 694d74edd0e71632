//! Workers come and go, while nodes restart from snapshots and topics are purged. QWORKERS and
//! `consumers` must show each one whose connection is open, and soon no other.

use std::collections::{BTreeMap, BTreeSet};

use quorate_protocol::reply::Reply;

use super::cluster::{Cluster, Connection, REPORT_US};
use crate::check::violation::CheckResult;
use crate::replies::{elements, field, number};

pub(crate) const PROPERTY: &str = "the list of workers has exactly the connected ones";

const TOPICS: [&str; 4] = ["mail", "orders", "reports", "video"];

/// The topics of each worker, by its name.
type Served = BTreeMap<Vec<u8>, BTreeSet<Vec<u8>>>;

struct Worker {
    name: String,
    connection: Connection,
    topics: BTreeSet<&'static str>,
    is_closed: bool,
}

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    cluster.replace_plan(cluster.world.plan.for_catch_up());
    cluster.wait_for_preferred_leaders()?;
    let mut workers: Vec<Worker> = Vec::new();
    for round in 0..4 {
        for number in 0..cluster.rng.between(2..5) {
            let at = cluster.any_node();
            let (name, connection) = (format!("w{round}-{number}"), cluster.connect(at));
            let mut worker = Worker { name, connection, topics: BTreeSet::new(), is_closed: false };
            for _ in 0..cluster.rng.between(1..6) {
                worker.change(cluster)?;
            }
            workers.push(worker);
        }
        let leaving = workers.swap_remove(cluster.rng.index(workers.len()));
        cluster.close(&leaving.connection);
        // A PURGE replaces a group that has rows, such as that of a delayed job.
        let topic = cluster.rng.pick(&TOPICS);
        cluster.ask(&format!("PUB {topic} job DELAY 600000"))?;
        cluster.ask(&format!("PURGE {topic}"))?;
        if cluster.rng.chance(500) {
            let at = cluster.any_node();
            cluster.write_snapshots(at)?;
            cluster.restart(at, REPORT_US / 10);
            workers.retain(|worker| worker.connection.at != at);
            cluster.run_for(REPORT_US)?;
            cluster.wait_for_preferred_leaders()?;
        }
        expect_list(cluster, &mut workers)?;
    }
    Ok(())
}

impl Worker {
    fn change(&mut self, cluster: &mut Cluster) -> CheckResult {
        if self.is_closed {
            return Ok(());
        }
        let (topic, slots) = (cluster.rng.pick(&TOPICS), cluster.rng.pick(&[0, 8, 8, 8]));
        match cluster.send(&mut self.connection, &format!("QSERVE {topic} {} {slots}", self.name))? {
            Reply::OK if slots == 0 => _ = self.topics.remove(topic),
            Reply::OK => _ = self.topics.insert(topic),
            // The outcome is unknown, so the worker ends.
            _ => {
                cluster.close(&self.connection);
                self.topics.clear();
                self.is_closed = true;
            }
        }
        Ok(())
    }
}

/// A connected worker must be listed at once, and a closed one may stay for some seconds.
fn expect_list(cluster: &mut Cluster, workers: &mut Vec<Worker>) -> CheckResult {
    let deadline_us = cluster.world.time + 30 * REPORT_US;
    loop {
        let (listed, consumers) = (list(cluster)?, count_consumers(cluster)?);
        cluster.run_for(REPORT_US / 2)?;
        workers.retain(|worker| cluster.is_open(&worker.connection));
        let topics = |worker: &Worker| worker.topics.iter().map(|topic| topic.as_bytes().to_vec()).collect();
        let serving = workers.iter().filter(|worker| !worker.topics.is_empty());
        let expected: Served =
            serving.map(|worker| (worker.name.clone().into_bytes(), topics(worker))).collect();
        if expected.iter().any(|(name, topics)| listed.get(name) != Some(topics)) {
            return Err(format!("{listed:?} lacks a part of {expected:?}"));
        }
        if listed == expected && consumers == expected.values().map(BTreeSet::len).sum::<usize>() as u64 {
            return Ok(());
        }
        if cluster.world.time > deadline_us {
            return Err(format!("{listed:?} with {consumers} consumers are listed instead of {expected:?}"));
        }
    }
}

fn list(cluster: &mut Cluster) -> Result<Served, String> {
    let text = |reply: &Reply| if let Reply::Bulk(text) = reply { text.to_vec() } else { Vec::new() };
    let (mut served, mut cursor) = (Served::new(), "0".to_owned());
    loop {
        let page = cluster.ask(&format!("QWORKERS CURSOR {cursor} COUNT 2"))?;
        let [next, rows] = elements(&page) else { return Err(format!("QWORKERS has replied {page:?}")) };
        for row in elements(rows) {
            let topics = served.entry(text(field(row, "worker"))).or_default();
            if !elements(field(row, "topics")).iter().all(|topic| topics.insert(text(topic))) {
                return Err(format!("{row:?} is listed twice"));
            }
        }
        cursor = String::from_utf8_lossy(&text(next)).into_owned();
        if cursor == "0" {
            return Ok(served);
        }
    }
}

fn count_consumers(cluster: &mut Cluster) -> Result<u64, String> {
    let mut sum = 0;
    for topic in TOPICS {
        let info = cluster.ask(&format!("QINFO {topic}"))?;
        if info != Reply::Nil {
            sum += elements(field(&info, "groups"))
                .iter()
                .map(|group| number(field(group, "consumers")))
                .sum::<u64>();
        }
    }
    Ok(sum)
}
