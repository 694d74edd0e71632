//! Finds out whether a member works now. MEMBERS and SHARDS also list a node that has ended.
//!
//! Behind NAT or a forwarded port, this program cannot reach a healthy node. What the other nodes
//! have just heard from that node then replaces its own answer.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_client::reply::Reply;

use crate::connection::{Cluster, View};
use crate::fields::{bytes_in, items, number_in};
use crate::survey::Survey;

/// Nodes notice within this time that another one has ended, or is behind.
const NOTICE_TIME: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Presence {
    /// The node says itself that it serves.
    Answers,
    /// Only the other nodes reach it.
    Heard,
    /// The other nodes hear from it, but it has no session yet, or a replica is behind.
    CatchingUp,
    /// It answers here, but the other nodes do not hear from it.
    CutOff,
    Silent,
    NotStarted,
}

impl Presence {
    pub(crate) fn of(node: u64, survey: &Survey) -> Self {
        let witnesses = survey.serving_nodes().filter(|other| *other != node);
        let lists: Vec<&Reply> = witnesses.filter_map(|other| survey.members.get(&other)).collect();
        let rows = lists.iter().flat_map(|list| items(Some(list)));
        let heard: Vec<&Reply> = rows
            .filter(|row| number_in(row, "node") == Some(node))
            .filter(|row| bytes_in(row, "contact") != b"none" && bytes_in(row, "fault") != b"unreachable")
            .collect();
        match survey.statuses.get(&node) {
            None => Self::NotStarted,
            Some(Ok(_)) if heard.is_empty() && !lists.is_empty() => Self::CutOff,
            Some(Ok(status)) if status.has_session => Self::Answers,
            Some(Ok(_)) => Self::CatchingUp,
            Some(Err(_)) if heard.is_empty() => Self::Silent,
            Some(Err(_)) if heard.iter().any(|row| is_behind(row)) => Self::CatchingUp,
            Some(Err(_)) => Self::Heard,
        }
    }

    pub(crate) fn is_ready(self) -> bool {
        matches!(self, Self::Answers | Self::Heard)
    }

    pub(crate) fn is_up(self) -> bool {
        self.is_ready() || self == Self::CatchingUp
    }

    /// Says what to do about a node that is not up. `consequence` follows its state.
    pub(crate) fn warning(self, node: u64, consequence: &str) -> Option<String> {
        let remove = format!("`quorate member remove {node}`");
        let lost = "a node that has lost its data directory must be removed before it is added again";
        let (state, cure) = match self {
            Self::Answers | Self::Heard | Self::CatchingUp => return None,
            Self::CutOff => ("has no contact with the other nodes", format!("read its log; {lost}")),
            Self::Silent => (
                "is not responding",
                format!("start it and let it load, or add a node in its place and run {remove}; {lost}"),
            ),
            Self::NotStarted => ("has not started", format!("start it, or run {remove}")),
        };
        Some(format!("node {node} {state}{consequence}; {cure}"))
    }
}

/// Takes a row of MEMBERS. A replica that still loads its data does not answer its leader.
fn is_behind(member: &Reply) -> bool {
    let impairment = bytes_in(member, "impairment");
    impairment == b"does not answer" || impairment.starts_with(b"is behind")
}

/// Returns a line for each of these members that is not up.
pub(crate) fn warnings(nodes: impl Iterator<Item = u64>, survey: &Survey, consequence: &str) -> Vec<String> {
    nodes.filter_map(|node| Presence::of(node, survey).warning(node, consequence)).collect()
}

/// Returns the members to which replicas can move.
pub(crate) fn active_nodes(view: &View) -> impl Iterator<Item = u64> {
    view.members.iter().filter(|member| member.standing == "active").map(|member| member.node)
}

/// Returns true if all these nodes have shown a wanted presence after this call began.
pub(crate) async fn confirm(
    cluster: &Cluster,
    nodes: &BTreeSet<u64>,
    is_wanted: fn(Presence) -> bool,
) -> bool {
    let Some(first) = read(cluster, nodes).await else { return false };
    if !first.iter().copied().all(is_wanted) {
        return false;
    }
    if first.iter().all(|presence| *presence == Presence::Answers) {
        return true;
    }
    tokio::time::sleep(NOTICE_TIME).await;
    read(cluster, nodes).await.is_some_and(|second| second.into_iter().all(is_wanted))
}

async fn read(cluster: &Cluster, nodes: &BTreeSet<u64>) -> Option<Vec<Presence>> {
    let (_, contacts) = cluster.contacts().await.ok()?;
    let survey = Survey::take(contacts).await;
    Some(nodes.iter().map(|node| Presence::of(*node, &survey)).collect())
}
