//! The problems of nodes and shards.

use std::collections::BTreeMap;

use quorate_protocol::health::WarningCause;
use quorate_protocol::reply::Reply;

use super::problem::{Kind, Problem};
use super::text::Text;
use crate::reader::{bytes_in, field, number_in, rows_of};

/// The list has at most this many similar problems, such as one for each shard.
const SIMILAR_MAX: usize = 4;

/// What one node says about the cluster. A reply may be an error.
#[derive(Debug)]
pub struct ClusterState {
    /// The reply to STATUS, with CLIENTS if the user may send that.
    pub status: Reply,
    /// The reply to MEMBERS.
    pub members: Reply,
    /// The reply to SHARDS.
    pub shards: Reply,
    /// Why the node is not ready.
    pub not_ready: Option<String>,
    /// The topics from STATUS TOPICS. Empty if the user may not send that.
    pub largest_topics: Vec<Reply>,
}

impl ClusterState {
    /// Takes the replies to STATUS, MEMBERS and SHARDS.
    #[must_use]
    pub fn new(status: Reply, members: Reply, mut shards: Reply, not_ready: Option<String>) -> Self {
        if let Reply::Array(rows) = &mut shards {
            rows.iter_mut().for_each(|shard| forget_lost_leader(shard, &members));
        }
        Self { status, members, shards, not_ready, largest_topics: Vec::new() }
    }

    /// For each shard, whether it has a leader. Empty if that is unknown.
    #[must_use]
    pub fn leaders(&self) -> Vec<bool> {
        rows_of(&self.shards).iter().map(|shard| number_in(shard, "leader").is_some()).collect()
    }

    pub(super) fn problems(&self) -> Vec<Problem> {
        let mut problems = Vec::from_iter(self.no_leader());
        let not_ready = self.not_ready.as_ref().filter(|_| problems.is_empty());
        let not_ready = not_ready.map(|why| Problem::new(Kind::CatchUp, Text::sentence(why, "nodes"), WAIT));
        problems.extend(self.damage().into_iter().chain(self.impaired_nodes()));
        problems.extend(self.shared_warnings(
            WarningCause::WaitingReplica,
            Kind::WaitingReplica,
            UNPROTECTED,
        ));
        // The text of the node says what to do.
        problems.extend(self.shared_warnings(WarningCause::Capacity, Kind::Capacity, ""));
        if !self.has_waiting_replica(self.own_node()) {
            problems.extend(self.catch_ups().into_iter().chain(not_ready));
        }
        problems
    }

    /// Such a node is behind because of that, and waiting does not help.
    fn has_waiting_replica(&self, node: u64) -> bool {
        self.warnings(WarningCause::WaitingReplica).values().any(|nodes| nodes.contains(&node))
    }

    pub(super) fn own_node(&self) -> u64 {
        number_in(&self.status, "node").unwrap_or(0)
    }

    pub(super) fn own_shards(&self) -> &[Reply] {
        rows_of(field(&self.status, "shards"))
    }

    /// The nodes with a warning of this cause, by its text.
    pub(super) fn warnings(&self, cause: WarningCause) -> BTreeMap<String, Vec<u64>> {
        let mut nodes = BTreeMap::<_, Vec<_>>::new();
        for member in rows_of(&self.members) {
            let warnings = rows_of(field(member, "warnings")).iter();
            for warning in warnings.filter(|warning| bytes_in(warning, "cause") == cause.name().as_bytes()) {
                nodes.entry(text_in(warning, "text")).or_default().extend(number_in(member, "node"));
            }
        }
        nodes
    }

    fn no_leader(&self) -> Option<Problem> {
        let shards = rows_of(&self.shards).iter().filter(|shard| number_in(shard, "leader").is_none());
        let ids = Vec::from_iter(shards.filter_map(|shard| number_in(shard, "shard")));
        ids.first()?;
        let clause = format!(
            "node {} sees no leader of {}, whose keys, locks and topics are unavailable and were not checked",
            self.own_node(),
            numbered("shard", &ids)
        );
        let advice = "Start the nodes that do not answer, or repair the network between them.";
        Some(Problem::new(Kind::NoLeader, Text::sentence(&clause, "shards"), advice))
    }

    fn damage(&self) -> Vec<Problem> {
        let differing =
            self.own_shards().iter().filter(|shard| !rows_of(field(shard, "differs_from")).is_empty());
        let differing = Vec::from_iter(differing.filter_map(|shard| number_in(shard, "shard")));
        let lost = Vec::from_iter(rows_of(field(&self.status, "lost")).iter().filter_map(number));
        let mut problems = Vec::new();
        if !differing.is_empty() {
            let text = Text::sentence(
                &format!("the replicas of {} differ", numbered("shard", &differing)),
                "shards",
            );
            problems.push(Problem::new(
                Kind::DamagedReplica,
                text,
                "Save a backup, and replace the replica that differs from the others.",
            ));
        }
        if !lost.is_empty() {
            let clause =
                format!("node {} has lost its data of {}", self.own_node(), numbered("shard", &lost));
            let advice = "Keep the other nodes running until it has a new replica. Its log names the cause.";
            problems.push(Problem::new(Kind::DamagedReplica, Text::sentence(&clause, "shards"), advice));
        }
        problems
    }

    fn impaired_nodes(&self) -> Vec<Problem> {
        let slow = Vec::from_iter(self.warnings(WarningCause::SlowDisk).into_values().flatten());
        let problem = |member: &Reply| {
            let (node, impairment) = (number_in(member, "node")?, text_in(member, "impairment"));
            let (trouble, advice) = match (bytes_in(member, "fault"), bytes_in(member, "contact")) {
                (b"cloned", _) => ("is running twice", "Stop the copy."),
                (b"unreachable", _) => {
                    ("cannot be reached at its peer address", "Check that address, and the firewall.")
                }
                (_, b"none") => ("does not answer", "Start it, or check its network. Stop no other node."),
                _ if self.has_waiting_replica(node) => return None,
                _ if !impairment.is_empty() => (impairment.as_str(), "Read its log. Stop no other node."),
                _ if slow.contains(&node) => ("has a slow disk", "Check what else uses that disk."),
                _ => return None,
            };
            Some(Problem::new(
                Kind::ImpairedNode,
                Text::sentence(&format!("node {node} {trouble}"), "nodes"),
                advice,
            ))
        };
        rows_of(&self.members).iter().filter_map(problem).collect()
    }

    /// The table `usage` shows only the node that serves the page.
    pub(super) fn table_of(&self, nodes: &[u64]) -> &'static str {
        if nodes.contains(&self.own_node()) { "usage" } else { "nodes" }
    }

    fn shared_warnings(&self, cause: WarningCause, kind: Kind, advice: &str) -> Vec<Problem> {
        let problem = |(text, nodes): (String, Vec<u64>)| {
            let clause = format!("on {}, {}", numbered("node", &nodes), text.replace(" on this node", ""));
            Problem::new(kind, Text::sentence(&clause, self.table_of(&nodes)), advice)
        };
        at_most(self.warnings(cause).into_iter().map(problem).collect(), "capacity warning")
    }

    fn catch_ups(&self) -> Vec<Problem> {
        let problem = |shard: &Reply| {
            let progress = field(shard, "catch_up");
            let mib = |name| number_in(progress, name).map(|bytes| bytes.div_ceil(1 << 20));
            let state = match (mib("fetched_bytes"), mib("total_bytes")) {
                (Some(fetched), Some(total)) => {
                    format!("it has fetched {fetched} of {total} MiB of a snapshot")
                }
                (Some(fetched), None) => format!("it has fetched {fetched} MiB of a snapshot"),
                (None, _) => format!("{} log entries remain", number_in(progress, "entries")?),
            };
            let clause = format!(
                "node {} is catching up in shard {}: {state}",
                self.own_node(),
                number_in(shard, "shard")?
            );
            Some(Problem::new(Kind::CatchUp, Text::sentence(&clause, "shards"), WAIT))
        };
        at_most(self.own_shards().iter().filter_map(problem).collect(), "shard")
    }
}

/// A node without a replica of a shard keeps the name of its last leader.
fn forget_lost_leader(shard: &mut Reply, members: &Reply) {
    let is_silent = |node: &Reply| {
        rows_of(members).iter().any(|it| field(it, "node") == node && bytes_in(it, "contact") == b"none")
    };
    let replicas = rows_of(field(shard, "replicas"));
    let lacks_majority = 2 * replicas.iter().filter(|node| is_silent(node)).count() > replicas.len();
    if (lacks_majority || is_silent(field(shard, "leader")))
        && let Reply::Map(fields) = shard
        && let Some((_, leader)) = fields.iter_mut().find(|(name, _)| *name == Reply::text("leader"))
    {
        *leader = Reply::Nil;
    }
}

const UNPROTECTED: &str = "Until then, this replica does not protect the shard.";
const WAIT: &str = "Wait before you stop another node.";

/// Cuts a list of similar problems. The last one counts the others.
pub(super) fn at_most(mut problems: Vec<Problem>, noun: &str) -> Vec<Problem> {
    let others = problems.len().saturating_sub(SIMILAR_MAX) as u64;
    problems.truncate(SIMILAR_MAX);
    if let Some(last) = problems.last_mut().filter(|_| others > 0) {
        let count = super::text::plural(others, &format!("more {noun}"));
        last.text = std::mem::take(&mut last.text).words(format!(" Not listed: {count}."));
    }
    problems
}

pub(super) fn numbered(noun: &str, numbers: &[u64]) -> String {
    let list = Vec::from_iter(numbers.iter().map(u64::to_string)).join(", ");
    format!("{noun}{} {list}", if numbers.len() == 1 { "" } else { "s" })
}

fn number(reply: &Reply) -> Option<u64> {
    if let Reply::Int(number) = reply { u64::try_from(*number).ok() } else { None }
}

fn text(reply: &Reply) -> String {
    if let Reply::Bulk(text) = reply { String::from_utf8_lossy(text).into_owned() } else { String::new() }
}

pub(super) fn text_in(map: &Reply, name: &str) -> String {
    text(field(map, name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_similar_warnings_are_counted() {
        let map = |fields: [(&str, Reply); 2]| {
            Reply::Map(fields.map(|(name, value)| (Reply::text(name.to_owned()), value)).into())
        };
        let warnings = (0..6).map(|shard| {
            let text = Reply::text(format!("shard {shard} does not fit"));
            map([("cause", Reply::text("capacity")), ("text", text)])
        });
        let member = map([("node", Reply::Int(1)), ("warnings", Reply::Array(warnings.collect()))]);
        let (members, shards) = (Reply::Array(vec![member]), Reply::Array(Vec::new()));
        let state = ClusterState::new(Reply::Map(Vec::new()), members, shards, None);
        let problems = state.problems();
        let last = problems.last().and_then(|problem| problem.text.parts.last()).expect("a problem");
        assert_eq!((problems.len(), &last.text[..]), (4, &b" Not listed: 2 more capacity warnings."[..]));
    }
}
