//! Histories fill a node. Their oldest events must make room for live work: no write fails and no
//! key is evicted. The newest events must stay, because the shortage ends without them.

use super::cluster::{Cluster, REPORT_US};
use crate::check::violation::CheckResult;
use crate::replies::{elements, number};

const CAPACITY_BYTES: u64 = 64_000;
const TOPICS: [&str; 2] = ["a", "b"];
const EVENTS_PER_TOPIC: usize = 100;
const ROUNDS: usize = 10;

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    cluster.fill(2, 4, 2000)?;
    for topic in TOPICS {
        cluster.ask(&format!("QSET {topic} HISTORY 1000 3600000"))?;
        add_events(cluster, topic)?;
    }
    // The memory that the node is told includes all events, so its replicas must have them too.
    cluster.run_for(REPORT_US)?;
    let (full, history_bytes) = (cluster.node_with_most_keys(), cluster.history_bytes());
    let spare_bytes = cluster.rng.below(CAPACITY_BYTES / 16);
    cluster.capacity_bytes = CAPACITY_BYTES;
    cluster.small_node = Some((full, CAPACITY_BYTES - cluster.key_bytes(full) - history_bytes - spare_bytes));
    cluster.run_for(REPORT_US)?;

    for round in 0..ROUNDS {
        let topic = cluster.rng.pick(&TOPICS);
        if round == ROUNDS / 2 {
            cluster.restart_leader_of(topic)?;
        }
        succeed(cluster, &format!("/2 SET new{round} v"))?;
        succeed(cluster, &format!("PUB {topic} m NAME job{round}"))?;
        let delivery = cluster.next_delivery(topic, 1000)?.ok_or("the job is not delivered")?;
        succeed(cluster, &format!("ACK {topic} {delivery}"))?;
        let page = cluster.ask(&format!("QHISTORY {topic} NAME job{round}"))?;
        if elements(&elements(&page)[1]).len() != 1 {
            return Err(format!("the newest event is missing in {page:?}"));
        }
    }
    let (evicted, left_bytes) = (cluster.world.checks.history.evictions.len(), cluster.history_bytes());
    if evicted > 0 || !(history_bytes / 4..history_bytes).contains(&left_bytes) {
        return Err(format!(
            "{evicted} keys are evicted, and {left_bytes} of {history_bytes} bytes of events are left"
        ));
    }
    Ok(())
}

fn add_events(cluster: &mut Cluster, topic: &str) -> CheckResult {
    let at = cluster.any_node();
    let mut connection = cluster.connect(at);
    let publish = format!("PUB {topic} m");
    let requests = Vec::from_iter((0..EVENTS_PER_TOPIC).map(|_| cluster.post(&mut connection, &publish)));
    let mut ids = Vec::new();
    for request in requests {
        ids.push(
            number(&cluster.reply_within(request, 5 * REPORT_US)?.ok_or("PUB gets no reply")?).to_string(),
        );
    }
    succeed(cluster, &format!("QREMOVE {topic} {}", ids.join(" ")))
}

fn succeed(cluster: &mut Cluster, line: &str) -> CheckResult {
    cluster.ask_once(line)?.failure().map_or(Ok(()), |failure| Err(format!("{line} fails with {failure:?}")))
}
