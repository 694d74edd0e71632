//! Finds the replicas that still copy their data, for `quorate member`.
//!
//! SHARDS lists a replica from the moment at which its copy starts. It protects the shard only when
//! it votes.

use std::collections::BTreeSet;

use quorate_client::Error;

use crate::connection::{Cluster, View};
use crate::contacts::Contacts;
use crate::fields::{field, items, number, number_in};
use crate::lag::Replica;
use crate::node_notes;
use crate::survey::Survey;

#[derive(Debug, Default)]
pub(crate) struct Learner {
    /// The shards in which the node has a replica without a vote.
    pub(crate) shards: BTreeSet<u64>,
    /// A line that says how much data the node lacks.
    pub(crate) progress: Option<String>,
}

impl Learner {
    pub(crate) async fn read(view: &View, contacts: Contacts, node: u64) -> Result<Self, Error> {
        let (learners, survey) = find_learners(view, contacts).await?;
        let own = learners.into_iter().filter(|(_, learner)| *learner == node);
        let shards: BTreeSet<u64> = own.map(|(shard, _)| shard).collect();
        let progress = node_notes::catch_up(node, &survey.replies).or_else(|| {
            let first = shards.first()?;
            Some(format!("node {node} does not vote in shard {first} yet; `quorate status` shows its state"))
        });
        Ok(Self { shards, progress })
    }
}

/// Returns a view whose shards list only the replicas that vote.
pub(crate) async fn view_of_voters(cluster: &Cluster) -> Result<View, Error> {
    let (mut view, contacts) = cluster.contacts().await?;
    let (learners, _) = find_learners(&view, contacts).await?;
    for shard in &mut view.shards {
        shard.replicas.retain(|node| !learners.contains(&(shard.shard, *node)));
    }
    Ok(view)
}

/// Asks the first node, because a learner may be out of reach behind a forwarded port. Also asks
/// the others, because the first one may run an older release, or have no replica.
async fn find_learners(view: &View, mut contacts: Contacts) -> Result<(BTreeSet<Replica>, Survey), Error> {
    let mut learners = BTreeSet::new();
    for row in items(Some(&contacts.first.node.call(["SHARDS"]).await?)) {
        let Some(shard) = number_in(row, "shard") else { continue };
        learners.extend(items(field(row, "learners")).iter().filter_map(number).map(|node| (shard, node)));
    }
    let survey = Survey::take(contacts).await;
    let may_vote = |&(shard, node): &Replica| match survey.statuses.get(&node) {
        Some(Ok(status)) => status.shards.iter().any(|own| own.shard == shard && own.role != "learner"),
        Some(Err(_)) => true,
        // The member has never started.
        None => false,
    };
    let listed = view.shards.iter().flat_map(|shard| shard.replicas.iter().map(|node| (shard.shard, *node)));
    learners.extend(listed.filter(|replica| !may_vote(replica)));
    Ok((learners, survey))
}
