//! The commands of a retry or a removal, and the words for the jobs that they reach.

use bytes::Bytes;
use quorate_client::{Client, Code, Error};
use quorate_inspection::{ChildCounts, JobChange, JobScope, Target};
use quorate_protocol::feature_level::LevelChange;
use quorate_protocol::reply::Failure;

use crate::cells;
use crate::fields::{number, number_in};

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Action {
    Retry { children: bool },
    Remove { forget_id: bool, children: bool, dead_children: bool },
}

impl Action {
    pub(super) fn is_retry(self) -> bool {
        matches!(self, Self::Retry { .. })
    }

    pub(super) fn change(self) -> JobChange {
        if self.is_retry() { JobChange::Retry } else { JobChange::Remove }
    }

    pub(super) fn has_children(self) -> bool {
        let (Self::Retry { children } | Self::Remove { children, .. }) = self;
        children
    }

    pub(super) fn done(self) -> &'static str {
        if self.is_retry() { "retried" } else { "removed" }
    }

    /// Returns the number of jobs that it has changed, with their children. The targets must have
    /// the same group.
    pub(super) async fn apply(
        self,
        client: &Client,
        topic: &Bytes,
        targets: &[Target],
    ) -> Result<u64, Error> {
        let Some(first) = targets.first() else { return Ok(0) };
        let mut words = vec![Bytes::from(if self.is_retry() { "QRETRY" } else { "QREMOVE" }), topic.clone()];
        words.extend(targets.iter().map(|target| Bytes::from(target.id.to_string())));
        words.extend(first.group.iter().flat_map(|group| ["GROUP".into(), group.clone()]));
        if matches!(self, Self::Remove { dead_children: true, .. }) {
            words.push("DEADCHILDREN".into());
        } else if self.has_children() {
            words.push("CHILDREN".into());
        }
        if matches!(self, Self::Remove { forget_id: true, .. }) {
            words.push("FORGET".into());
        }
        let reply = client.call(words).await?;
        number(&reply).ok_or_else(|| Error::Unexpected(Box::new(reply)))
    }

    /// The groups in which the jobs change, as the end of a sentence. Empty for a plain topic.
    pub(super) fn place(self, scope: &JobScope) -> String {
        if scope.reaches_all_groups {
            return " from all groups".to_owned();
        }
        if !scope.names_groups() || scope.groups.is_empty() {
            return String::new();
        }
        let names = Vec::from_iter(scope.groups.keys().map(|group| cells::name(group)));
        let (preposition, plural) =
            (if self.is_retry() { "in" } else { "from" }, if names.len() == 1 { "" } else { "s" });
        format!(" {preposition} the group{plural} {}", names.join(", "))
    }

    /// What a user would not expect of the action. It holds before the action, and after it.
    pub(super) fn remarks(self, scope: &JobScope) -> Vec<String> {
        let mut remarks = Vec::new();
        if scope.waiting > 0 {
            remarks.push(format!(
                "a retry only wakes {} waiting for a signal, a message, a sleep or children; \
                 unchanged code then waits again",
                jobs(scope.waiting)
            ));
        }
        if scope.reaches_all_groups {
            remarks.push("the jobs leave every group in any state, also as dead letters".to_owned());
        }
        if scope.with_parent > 0 {
            remarks.push(format!(
                "the parent of {} sees the removal as a failed child",
                jobs(scope.with_parent)
            ));
        }
        remarks.extend(self.remaining_children(scope));
        remarks
    }

    fn remaining_children(self, scope: &JobScope) -> Option<String> {
        let Self::Remove { children, dead_children: false, .. } = self else { return None };
        scope.possible_parent?;
        Some(match (scope.children, children) {
            (Some(ChildCounts { failed: 0, .. }), true) | (Some(ChildCounts { open: 0, failed: 0 }), _) => {
                return None;
            }
            (Some(ChildCounts { failed, .. }), true) => {
                format!("its failed children are not removed: {}", jobs(failed))
            }
            (Some(ChildCounts { open, failed }), false) => {
                format!("its children are not removed: {open} unfinished, {failed} failed")
            }
            (None, true) => "dead children are not removed without --dead-children".to_owned(),
            (None, false) => "children are not removed without --children or --dead-children".to_owned(),
        })
    }
}

/// Fails if the cluster is too old for a retry in one group. It would take GROUP for an id.
pub(super) async fn check_level(client: &Client, scope: &JobScope) -> Result<(), Error> {
    let needed = LevelChange::GroupsRetriedSingly.level();
    if scope.targets.iter().any(|target| target.group.is_some())
        && let Ok(status) = client.call(["STATUS"]).await
        && number_in(&status, "level").is_some_and(|level| level < needed.0.into())
    {
        let text = format!(
            "nothing was changed: to retry a delayed job only in some groups, the cluster needs feature level \
             {needed}; upgrade it, or retry the job in all groups by its id"
        );
        return Err(Error::Refused(Failure { code: Code::Err, text }));
    }
    Ok(())
}

pub(super) fn jobs(count: u64) -> String {
    format!("{count} job{}", if count == 1 { "" } else { "s" })
}
