//! Asks all nodes about themselves, for `quorate status` and `quorate member`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_client::reply::Reply;
use quorate_client::{Error, Node, Status};

use crate::contacts::Contacts;
use crate::exposure::Exposure;
use crate::lag::{LagReport, Positions, Replica};
use crate::node_report::NodeReport;

/// A replica is behind if it does not catch up in this time.
const CATCH_UP_TIME: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(100);

/// What the nodes say.
#[derive(Default)]
pub(crate) struct Survey {
    /// The result of a node that does not reply is an error.
    pub(crate) statuses: BTreeMap<u64, Result<Status, Error>>,
    /// The whole replies to STATUS.
    pub(crate) replies: BTreeMap<u64, Reply>,
    /// Those to MEMBERS and SHARDS.
    pub(crate) members: BTreeMap<u64, Reply>,
    pub(crate) shards: BTreeMap<u64, Reply>,
    pub(crate) reports: BTreeMap<u64, NodeReport>,
    pub(crate) exposures: BTreeMap<u64, Exposure>,
    pub(crate) positions: Positions,
    pub(crate) behind: BTreeSet<Replica>,
    lags: BTreeMap<u64, LagReport>,
}

struct Answer {
    node: Node,
    status: Status,
    reply: Reply,
    members: Reply,
    shards: Reply,
    report: NodeReport,
    lag: LagReport,
    exposure: Option<Exposure>,
}

async fn ask(mut node: Node) -> Result<Answer, Error> {
    let status = node.status().await?;
    let (fields, members) = (node.call(["STATUS"]).await?, node.call(["MEMBERS"]).await?);
    let shards = node.call(["SHARDS"]).await?;
    let lag = LagReport::of(status.node, &fields, &members, &shards);
    let exposure = Exposure::read(&mut node).await?;
    let report = NodeReport::of(&fields, &members);
    Ok(Answer { node, status, report, reply: fields, members, shards, lag, exposure })
}

impl Survey {
    /// Takes a second longer if a replica is behind.
    pub(crate) async fn take(contacts: Contacts) -> Self {
        let members = contacts.into_members().into_iter();
        let answers = members.map(|(id, contact)| (id, async move { ask(contact?.node).await }));
        let mut survey = Self::default();
        let mut nodes = survey.record(answers.collect()).await;
        let first = Positions::of(survey.lags.values());
        let timer = tokio::spawn(tokio::time::sleep(CATCH_UP_TIME));
        loop {
            survey.positions = Positions::of(survey.lags.values());
            survey.behind = survey.positions.behind(&first);
            survey.behind.retain(|(_, node)| survey.lags.contains_key(node));
            if survey.behind.is_empty() || timer.is_finished() {
                break;
            }
            tokio::time::sleep(PAUSE).await;
            nodes = survey.record(nodes.into_iter().map(|(id, node)| (id, ask(node))).collect()).await;
        }
        survey
    }

    /// Waits for all answers concurrently. Returns the connections that still work.
    async fn record(
        &mut self,
        answers: Vec<(u64, impl Future<Output = Result<Answer, Error>> + Send + 'static)>,
    ) -> Vec<(u64, Node)> {
        let tasks: Vec<_> = answers.into_iter().map(|(id, answer)| (id, tokio::spawn(answer))).collect();
        let mut nodes = Vec::new();
        self.lags.clear();
        for (id, task) in tasks {
            let status = task.await.unwrap_or(Err(Error::Timeout)).map(|answer| {
                self.reports.insert(id, answer.report);
                self.replies.insert(id, answer.reply);
                self.members.insert(id, answer.members);
                self.shards.insert(id, answer.shards);
                self.lags.insert(id, answer.lag);
                self.exposures.extend(answer.exposure.map(|exposure| (id, exposure)));
                nodes.push((id, answer.node));
                answer.status
            });
            self.statuses.insert(id, status);
        }
        nodes
    }

    /// Returns the nodes that have answered, and have a session. Others may know only an old state.
    pub(crate) fn serving_nodes(&self) -> impl Iterator<Item = u64> {
        let serves = |status: &Result<Status, Error>| status.as_ref().is_ok_and(|status| status.has_session);
        self.statuses.iter().filter(move |(_, status)| serves(status)).map(|(node, _)| *node)
    }

    /// Returns the fault that any node finds in a member.
    pub(crate) fn fault(&self, node: u64) -> Option<&str> {
        self.lags.values().find_map(|report| report.faults.get(&node)).map(String::as_str)
    }

    /// Returns the nodes that answer here, but that receive nothing from `node`, or it from them.
    pub(crate) fn out_of_contact(&self, node: u64) -> Vec<u64> {
        let Some(own) = self.lags.get(&node) else { return Vec::new() };
        let is_cut = |(other, report): &(&u64, &LagReport)| {
            own.silent.contains(other) || report.silent.contains(&node)
        };
        self.lags.iter().filter(is_cut).map(|(&other, _)| other).collect()
    }
}
