//! Finds the replicas that still copy their data, for `quorate member`.
//!
//! SHARDS lists a replica from the moment at which its copy starts. It protects the shard only when
//! it votes, and while its node works.

use std::collections::BTreeSet;

use quorate_client::reply::Reply;
use quorate_client::{Error, ShardInfo};

use crate::connection::{Cluster, View};
use crate::fields::{field, items, number, number_in};
use crate::node_notes;
use crate::presence::Presence;
use crate::room::Plan;
use crate::survey::Survey;

#[derive(Debug, Default)]
pub(crate) struct Learner {
    /// The shards that cannot rely on their replica on the node yet.
    pub(crate) shards: BTreeSet<u64>,
    /// A line that says how much data the node lacks.
    pub(crate) progress: Option<String>,
}

impl Learner {
    pub(crate) fn read(view: &View, survey: &Survey, node: u64) -> Self {
        let listed = || view.shards.iter().filter(|shard| shard.replicas.contains(&node));
        let progress = node_notes::catch_up(node, &survey.replies).or_else(|| {
            let first = listed().find(|shard| !votes(shard, node, survey))?.shard;
            Some(format!("node {node} does not vote in shard {first} yet; `quorate status` shows its state"))
        });
        let is_ready = Presence::of(node, survey).is_ready();
        let own = survey.statuses.get(&node).and_then(|status| status.as_ref().ok());
        let is_reliable = |shard: &ShardInfo| {
            let is_lost = own.is_some_and(|status| status.lost.contains(&shard.shard));
            let is_behind = survey.behind.contains(&(shard.shard, node));
            is_ready && votes(shard, node, survey) && !is_lost && !is_behind
        };
        let shards = listed().filter(|shard| !is_reliable(shard)).map(|shard| shard.shard).collect();
        Self { shards, progress }
    }
}

/// Returns a view whose shards list only the replicas that vote.
pub(crate) async fn view_of_voters(cluster: &Cluster) -> Result<(View, Survey), Error> {
    let (mut view, contacts) = cluster.contacts().await?;
    let survey = Survey::take(contacts).await;
    let mut voters = voters(&view, &survey);
    for shard in &mut view.shards {
        shard.replicas = voters.remove(&shard.shard).unwrap_or_default();
    }
    Ok((view, survey))
}

/// Returns the voters of each shard, including those that are down.
pub(crate) fn voters(view: &View, survey: &Survey) -> Plan {
    let of_shard = |shard: &ShardInfo| {
        let nodes = shard.replicas.iter().copied().filter(|node| votes(shard, *node, survey));
        (shard.shard, nodes.collect())
    };
    view.shards.iter().map(of_shard).collect()
}

/// Asks the other nodes, because a learner may be out of reach behind a forwarded port. Also asks
/// the node itself, because the others may not be reachable.
fn votes(shard: &ShardInfo, node: u64, survey: &Survey) -> bool {
    let lists_as_learner = |shards: &Reply| {
        let rows = items(Some(shards)).iter().filter(|row| number_in(row, "shard") == Some(shard.shard));
        rows.flat_map(|row| items(field(row, "learners"))).any(|learner| number(learner) == Some(node))
    };
    let is_learner = match shard.leader.and_then(|leader| survey.shards.get(&leader)) {
        Some(of_leader) => lists_as_learner(of_leader),
        None => survey.serving_nodes().filter_map(|other| survey.shards.get(&other)).any(lists_as_learner),
    };
    let may_vote = match survey.statuses.get(&node) {
        Some(Ok(status)) => status.shards.iter().any(|own| own.shard == shard.shard && own.role != "learner"),
        Some(Err(_)) => true,
        // The member has never started.
        None => false,
    };
    may_vote && !is_learner
}
