//! Asks one node for the state of the cluster.

use std::time::Duration;

use quorate_client::reply::Reply;
use quorate_client::{Code, Error};
use quorate_inspection::problems::ClusterState;

use crate::connection::Cluster;
use crate::fields::{field, items};

/// An election ends within this number of pauses.
const ELECTION_PAUSES: usize = 12;
const PAUSE: Duration = Duration::from_millis(250);

/// A refusal is a reply here, because a user without these commands can still read topics.
async fn ask(cluster: &mut Cluster, words: &[&'static str]) -> Result<Reply, Error> {
    match cluster.ask_node(words.iter().map(|word| (*word).into()).collect()).await {
        Err(Error::Refused(failure)) if failure.code != Code::NoAuth => Ok(Reply::Error(failure.into())),
        result => result,
    }
}

pub(super) async fn read(cluster: &mut Cluster) -> Result<ClusterState, Error> {
    let status = ask(cluster, &["STATUS"]).await?;
    let (members, shards) = (ask(cluster, &["MEMBERS"]).await?, ask(cluster, &["SHARDS"]).await?);
    let ready = ask(cluster, &["READY"]).await?;
    let not_ready = ready.failure().filter(|it| it.code == Code::Loading).map(|it| it.text.to_string());
    let mut state = ClusterState::new(status, members, shards, not_ready);
    if state.needs_clients()
        && let status @ Reply::Map(_) = ask(cluster, &["STATUS", "CLIENTS"]).await?
    {
        state.status = status;
    }
    if state.needs_topics() {
        state.largest_topics = items(field(&ask(cluster, &["STATUS", "TOPICS"]).await?, "topics")).to_vec();
    }
    Ok(state)
}

/// Returns for each shard whether it has a leader, or nothing if that is unknown. Waits for an
/// election, so that a list lacks only shards that are lost.
pub(super) async fn leaders(cluster: &mut Cluster) -> Result<Vec<bool>, Error> {
    let mut pauses = 0;
    loop {
        let (members, shards) = (ask(cluster, &["MEMBERS"]).await?, ask(cluster, &["SHARDS"]).await?);
        let leaders = ClusterState::new(Reply::Nil, members, shards, None).leaders();
        if !leaders.contains(&false) || pauses == ELECTION_PAUSES {
            return Ok(leaders);
        }
        pauses += 1;
        tokio::time::sleep(PAUSE).await;
    }
}
