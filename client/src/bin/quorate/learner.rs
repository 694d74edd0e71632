//! Finds the replicas of a node that still copy their data, for `quorate member --wait`.
//!
//! SHARDS lists a replica from the moment at which its copy starts. It protects the shard only when
//! it votes.

use std::collections::BTreeSet;

use quorate_client::Error;

use crate::connection::View;
use crate::contacts::Contacts;
use crate::fields::{field, items, number, number_in};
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
    /// Asks the first node, because `node` may be out of reach behind a forwarded port. Also asks
    /// `node`, because the first one may run an older release, or have no replica.
    pub(crate) async fn read(view: &View, mut contacts: Contacts, node: u64) -> Result<Self, Error> {
        let mut shards = BTreeSet::new();
        for row in items(Some(&contacts.first.node.call(["SHARDS"]).await?)) {
            if items(field(row, "learners")).iter().any(|learner| number(learner) == Some(node)) {
                shards.extend(number_in(row, "shard"));
            }
        }
        let survey = Survey::take(contacts).await;
        if let Some(Ok(status)) = survey.statuses.get(&node) {
            let votes_in =
                |shard| status.shards.iter().any(|own| own.shard == shard && own.role != "learner");
            let listed = view.shards.iter().filter(|shard| shard.replicas.contains(&node));
            shards.extend(listed.map(|shard| shard.shard).filter(|&shard| !votes_in(shard)));
        }
        let progress = node_notes::catch_up(node, &survey.replies).or_else(|| {
            let first = shards.first()?;
            Some(format!("node {node} does not vote in shard {first} yet; `quorate status` shows its state"))
        });
        Ok(Self { shards, progress })
    }
}
