//! A job has children and grandchildren, of which some die, and take their parents with them.
//!
//! - One QRETRY CHILDREN must then let all of them end, and repeat none that was done.
//! - One QREMOVE CHILDREN at any moment must leave no job, and take no dead letter.
//!
//! The body of a job is its path: `r` for the root, `r0` for its first child, and so on.

use std::collections::{BTreeMap, BTreeSet};

use quorate_protocol::reply::Reply;

use crate::history::message_of;
use crate::parts::programs::{Connection, Host, Stop};
use crate::replies::{elements, field, number};

pub(crate) const RETRY: &str = "one retry revives a pipeline";
pub(crate) const REMOVAL: &str = "one removal cancels a pipeline";

/// The jobs that have children, and how many.
const PARENTS: [(&str, usize); 2] = [("r", 3), ("r0", 2)];
const LEAVES: [&str; 4] = ["r00", "r01", "r1", "r2"];

struct Pipeline {
    worker: Connection,
    topic: String,
    root: u64,
    root_has_ended: bool,
    /// The jobs without children that die instead of doing their work.
    broken: BTreeSet<&'static str>,
    /// Their IDs, after they have died.
    dead_leaves: Vec<u64>,
    /// How often each job was acknowledged.
    done: BTreeMap<String, usize>,
}

impl Pipeline {
    async fn publish(host: &Host, prefix: &str) -> Result<Self, Stop> {
        let (topic, mut worker) = (format!("{prefix}{}", host.time_us()), host.connect()?);
        worker.ask(&format!("QSET {topic} HISTORY 100 600000")).await?;
        let root = number(&worker.ask(&format!("PUB {topic} r")).await?);
        let broken = [host.pick(&LEAVES), host.pick(&LEAVES)].into();
        Ok(Self {
            worker,
            topic,
            root,
            root_has_ended: false,
            broken,
            dead_leaves: Vec::new(),
            done: BTreeMap::new(),
        })
    }

    /// Handles one delivery as the libraries do. Returns false if no job is ready.
    async fn work(&mut self) -> Result<bool, Stop> {
        let (topic, worker) = (&self.topic, &mut self.worker);
        let fetched = worker.ask(&format!("FETCH {topic} DETACHED LEASE 3600000")).await?;
        let Some((id, attempt, body)) = elements(&fetched).first().and_then(message_of) else {
            if self.root_has_ended {
                return Ok(false);
            }
            // A fault that fills a node makes the leader hold ready jobs back.
            let info = worker.ask(&format!("QINFO {topic}")).await?;
            let is_held = elements(field(&info, "groups")).iter().any(|it| number(field(it, "ready")) > 0);
            return if is_held { Err(Stop::Fault) } else { Ok(false) };
        };
        let (path, delivery) =
            (String::from_utf8_lossy(&body).into_owned(), format!("{topic} {id}@{attempt}"));
        let mut has_failed = self.broken.contains(&*path);
        if let Some(&(_, children)) = PARENTS.iter().find(|(parent, _)| *parent == path) {
            let names = Vec::from_iter((0..children).map(|n| format!("{path}{n}")));
            for name in &names {
                worker.ask(&format!("PUB {topic} {name} PARENT {delivery} {name}")).await?;
            }
            let entries = worker.ask(&format!("QWAIT {delivery} CHILDREN {}", names.join(" "))).await?;
            if entries == Reply::Nil {
                return Ok(true);
            }
            has_failed =
                elements(&entries).iter().any(|entry| *field(entry, "state") == Reply::text("failed"));
        } else if has_failed {
            self.dead_leaves.push(id);
        }
        self.root_has_ended = path == "r";
        if has_failed {
            worker.ask(&format!("NACK {delivery} DEAD")).await?;
        } else {
            worker.ask(&format!("ACK {delivery}")).await?;
            *self.done.entry(path).or_default() += 1;
        }
        Ok(true)
    }

    /// Returns the number of jobs and the number of dead letters.
    async fn count_messages(&self, host: &Host) -> Result<[u64; 2], Stop> {
        let jobs = host.ask_until_reply(&format!("QINFO {}", self.topic)).await?;
        let dead = host.ask_until_reply(&format!("QINFO {}.dlq", self.topic)).await?;
        Ok([jobs, dead].map(|info| number(field(&info, "messages"))))
    }

    async fn delete(mut self) -> Result<(), Stop> {
        self.worker.ask(&format!("QDEL {}", self.topic)).await?;
        self.worker.ask(&format!("QDEL {}.dlq", self.topic)).await.map(drop)
    }
}

pub(crate) async fn retry(host: Host) -> Result<(), Stop> {
    let mut pipeline = Pipeline::publish(&host, "revived").await?;
    let (topic, root) = (pipeline.topic.clone(), pipeline.root);
    while pipeline.work().await? {}
    for id in pipeline.dead_leaves.iter().filter(|_| host.random_below(2) == 0) {
        pipeline.worker.ask(&format!("QREMOVE {topic} {id}")).await?;
    }
    pipeline.broken.clear();
    pipeline.root_has_ended = false;
    host.ask_until_reply(&format!("QRETRY {topic} {root} CHILDREN")).await?;
    while pipeline.work().await? {}
    let page = host.ask_until_reply(&format!("QHISTORY {topic} OUTCOME done")).await?;
    let (events, left) = (elements(&elements(&page)[1]).len(), pipeline.count_messages(&host).await?);
    let (done, jobs) = (&pipeline.done, PARENTS.len() + LEAVES.len());
    // An exhausted node may have omitted events.
    if done.len() != jobs || done.values().any(|times| *times != 1) || events > jobs || left != [0, 0] {
        return Err(Stop::Violation(format!(
            "in {topic}, these jobs were done: {done:?}, with {events} events; {left:?} jobs and dead letters are left"
        )));
    }
    pipeline.delete().await
}

pub(crate) async fn remove(host: Host) -> Result<(), Stop> {
    let mut pipeline = Pipeline::publish(&host, "cancelled").await?;
    // After these deliveries, the root still waits.
    for _ in 0..1 + host.random_below(6) {
        pipeline.work().await?;
    }
    let [_, dead] = pipeline.count_messages(&host).await?;
    host.ask_until_reply(&format!("QREMOVE {} {} CHILDREN", pipeline.topic, pipeline.root)).await?;
    let left = pipeline.count_messages(&host).await?;
    if left != [0, dead] {
        let topic = pipeline.topic;
        return Err(Stop::Violation(format!(
            "{topic} had {dead} dead letters; now it has {left:?} jobs and dead letters"
        )));
    }
    pipeline.delete().await
}
