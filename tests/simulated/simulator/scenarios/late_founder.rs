//! A founder starts late, and gets requests before it knows the level of the cluster. It must not
//! turn a library away. A FLUSHALL must succeed in the end, and then no database may have a key.

use quorate_engine::effect::{NodeCommand, RequestKind};
use quorate_protocol::feature_level::FeatureLevel;
use quorate_protocol::reply::Code;

use super::cluster::{Cluster, RECOVERY_US, STEP_US};
use crate::check::violation::CheckResult;
use crate::parts::event::Event;

pub(crate) const PROPERTY: &str = "a late founder serves at the level of its cluster";

const DATABASES: [u8; 3] = [0, 1, 15];

pub(super) fn run(cluster: &mut Cluster) -> CheckResult {
    cluster.world.plan.absent_founders = true;
    let late = cluster.any_node();
    // A node does not start while it has no `member`.
    let member = cluster.world.nodes[late].member.take();
    DATABASES.into_iter().try_for_each(|database| cluster.fill(database, 6, 1))?;
    // The check of deletions sees to it that these stay.
    cluster.ask("PUB kept m;LOCK kept OWNER o TTL 3600000")?;
    cluster.world.nodes[late].member = member;
    cluster.world.schedule(cluster.world.time, Event::Start { node: late });
    let delay_us = cluster.rng.below(2) * cluster.rng.below(200_000);
    cluster.run_for(delay_us)?;
    greet(cluster, late)?;
    cluster.ask_at(Some(late), "FLUSHALL")?;
    DATABASES.into_iter().try_for_each(|database| match cluster.count_keys(database)? {
        0 => Ok(()),
        keys => {
            Err(format!("node {} has confirmed FLUSHALL, but database {database} has {keys} keys", late + 1))
        }
    })
}

/// Sends the CLIENT LEVEL of a library once, as soon as the node runs.
fn greet(cluster: &mut Cluster, at: usize) -> CheckResult {
    while !cluster.world.nodes[at].is_up() {
        cluster.run_for(STEP_US)?;
    }
    let mut connection = cluster.connect(at);
    let request = cluster
        .post_kind(&mut connection, RequestKind::Node(NodeCommand::RequireLevel(FeatureLevel::NEWEST)));
    let reply = cluster.reply_within(request, RECOVERY_US)?.ok_or("CLIENT LEVEL gets no reply")?;
    match reply.failure() {
        Some(failure) if failure.code != Code::Loading => Err(format!("CLIENT LEVEL gets {failure}")),
        _ => Ok(()),
    }
}
