//! A founder starts late, and gets FLUSHALL before it knows the level of the cluster. The command
//! must succeed in the end, and then no database may have a key.

use super::cluster::Cluster;
use crate::check::violation::CheckResult;
use crate::parts::event::Event;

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
    cluster.ask_at(Some(late), "FLUSHALL")?;
    DATABASES.into_iter().try_for_each(|database| match cluster.count_keys(database)? {
        0 => Ok(()),
        keys => {
            Err(format!("node {} has confirmed FLUSHALL, but database {database} has {keys} keys", late + 1))
        }
    })
}
