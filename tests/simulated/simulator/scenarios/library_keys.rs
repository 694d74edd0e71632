//! A cache shares database 0 with the results, progress and schedules of a topic. Neither eviction
//! nor a flush may take these, and neither may leave any other key. QDEL removes them, also from
//! the caches of the nodes.

use quorate_protocol::op::shard_of;
use quorate_protocol::reply::Reply;

use super::cluster::{Cluster, REPORT_US};
use crate::check::violation::CheckResult;

pub(crate) const PROPERTY: &str = "results and schedules stay as long as their topic";

const CAPACITY_BYTES: u64 = 64_000;

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    cluster.replace_plan(cluster.world.plan.without_deletions());
    cluster.wait_for_preferred_leaders()?;
    let (topic, base) = cluster.rng.pick(&[("mail", "mail{mail}"), ("{shop}mail", "{shop}mail")]);
    cluster.ask(&format!("QSET {topic} MAXDELIVER 3"))?;
    let kept = ["result:17", "progress:18", "schedule:daily"].map(|name| format!("{base}:{name}"));
    let others = [format!("{base}:result:x"), format!("{base}:17"), format!("{base}s:result:17")];
    for key in kept.iter().chain(&others) {
        cluster.ask(&format!("SET {key} v"))?;
    }
    let count = |keys: &[String]| format!("EXISTS {}", keys.join(" "));

    let shard = shard_of(base.as_bytes(), cluster.world.plan.shards);
    cluster.capacity_bytes = CAPACITY_BYTES;
    cluster.small_node = Some((cluster.rng.pick(&cluster.holders(shard)), 0));
    cluster.run_for(REPORT_US)?;
    for number in 0..40 {
        cluster.ask_once(&format!("SETRANGE {base}:page{number} {} x", CAPACITY_BYTES / 16))?;
    }
    cluster.expect(&count(&kept), &Reply::Int(3))?;

    let flush = cluster.rng.pick(&["FLUSHDB", "FLUSHALL"]);
    cluster.ask(flush)?;
    if cluster.rng.chance(500) {
        cluster.restart_all(REPORT_US)?;
    }
    cluster.expect(&count(&kept), &Reply::Int(3))?;
    cluster.expect("DBSIZE", &Reply::Int(3))?;

    let reader = cluster.any_node();
    let read = format!("GET {}", kept[0]);
    cluster.ask_at(Some(reader), &read)?;
    cluster.ask(&format!("QDEL {topic}"))?;
    let node = &cluster.world.nodes[reader];
    let cached = node.read_cache.get(kept[0].as_bytes(), node.clock.read(cluster.world.time).mono);
    if cached.flatten().is_some() {
        return Err("a node caches the result after QDEL".into());
    }
    cluster.expect("DBSIZE", &Reply::Int(0))
}
