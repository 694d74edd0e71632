//! Finds what is wrong in a cluster and its applications, for the status page and the command line.
//!
//! Invariants:
//! - A cause comes before its victims: the order is that of `Problem::rank`.
//! - The victims of one cause share one problem.
//! - If something could not be checked, `Findings::limits` says so.

mod backlogs;
mod blocked_workers;
mod cluster;
mod crashes;
mod dead_letters;
mod facts;
mod failures;
mod histories;
mod lock_returns;
mod locks;
mod long_jobs;
mod node_limits;
mod problem;
mod recent;
mod text;

use quorate_protocol::reply::{Failure, Reply};

use super::reader::Reader;
pub use cluster::ClusterState;
pub use facts::{Facts, LateSchedule};
pub use problem::{Findings, Kind, Problem};
pub use text::{LATE_MS, Part, Place, Text};

impl ClusterState {
    /// Finds only the problems of nodes and shards, for a reader that cannot read more.
    #[must_use]
    pub fn check_alone(&self) -> Findings {
        let mut problems = [self.problems(), node_limits::check(self)].concat();
        problems.sort_by_key(|problem| problem.kind);
        Findings { problems, limits: vec!["No topics, workers or locks could be checked.".into()] }
    }
}

impl Facts<'_> {
    /// Finds the problems. Only for their details does it read more.
    pub async fn check(&self, reader: &impl Reader) -> Findings {
        let mut findings = Findings { problems: self.cluster.check_alone().problems, limits: self.limits() };
        histories::check(self.cluster, &mut findings.problems);
        // Each check takes the late topics that its problems explain.
        let mut late = backlogs::late_topics(self);
        let recent = recent::of_topics(self);
        let crashes = crashes::check(self, &recent, &mut late);
        findings.problems.extend(failures::check(reader, self, &recent, !crashes.is_empty()).await);
        findings.problems.extend(crashes);
        findings.problems.extend(blocked_workers::check(reader, self, &mut late).await);
        findings.problems.extend(locks::check(reader, self, &mut late, &mut findings.limits).await);
        findings.problems.extend(long_jobs::check(self, &mut late));
        findings.problems.extend(backlogs::check(self, late));
        findings.problems.extend(dead_letters::check(reader, self).await);
        findings.problems.sort_by_key(Problem::rank);
        findings
    }

    fn limits(&self) -> Vec<String> {
        let unchecked =
            |what: &str, failure: &Failure| format!("The {what} could not be checked: {}.", failure.text);
        let mut limits = Vec::new();
        let nodes = [&self.cluster.status, &self.cluster.members, &self.cluster.shards];
        limits.extend(nodes.into_iter().find_map(Reply::failure).map(|failure| unchecked("nodes", failure)));
        match &self.topics.list.failure {
            Some(failure) => limits.push(unchecked("topics", failure)),
            None if self.topics.has_unchecked => limits.push(
                "So many topics have jobs that the shortest may be unchecked. Check them by a pattern."
                    .into(),
            ),
            None => {}
        }
        for (what, has_more, failure) in [
            ("workers", self.workers.has_more, &self.workers.failure),
            ("waits for locks", self.lock_waits.has_more, &self.lock_waits.failure),
        ] {
            match failure {
                Some(failure) if Some(failure) == self.topics.list.failure.as_ref() => {}
                Some(failure) => limits.push(unchecked(what, failure)),
                None if has_more => {
                    limits.push(format!("Not all {what} were checked. Check them by a pattern."))
                }
                None => {}
            }
        }
        limits
    }
}
