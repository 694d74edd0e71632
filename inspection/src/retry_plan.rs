//! Says beforehand what QRETRY with CHILDREN will do with the failed children of a job.
//!
//! The rules are those of `views/descendants.rs` in the engine. No read shows whether a consumer
//! has a dead letter, so the plan assumes that none does.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use quorate_protocol::op::{DEFAULT_GROUP, RESULT_TOO_LARGE};
use quorate_protocol::reply::Reply;

use super::reader::{Reader, bytes_in, field, number_in, rows_of, words};

const CHILDREN_MAX: usize = 50;

/// What becomes of a failed child.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChildAfterRetry {
    /// Its dead letter returns.
    Returns,
    /// It is gone, so its parent publishes it again.
    PublishedAgain,
    /// Its parent has caught the error.
    Caught,
    /// Its work is done.
    ResultTooLarge,
    /// It cannot be read.
    Unknown,
}

impl ChildAfterRetry {
    /// Returns false if the child is known to stay failed.
    #[must_use]
    pub fn may_run(self) -> bool {
        !matches!(self, Self::Caught | Self::ResultTooLarge)
    }

    /// For people.
    #[must_use]
    pub fn text(self) -> &'static str {
        match self {
            Self::Returns => "runs again, and keeps its steps",
            Self::PublishedAgain => "is gone, so it is published again, with a new id and no steps",
            Self::Caught => "stays failed, because its parent has caught the error",
            Self::ResultTooLarge => "stays failed, because its work is done; only its result was too large",
            Self::Unknown => "cannot be read",
        }
    }
}

/// A failed child of the job, or of a child that returns.
#[derive(Debug)]
pub struct FailedChild {
    /// Its name in its parent.
    pub name: Bytes,
    /// Its topic.
    pub topic: Bytes,
    /// Its first id.
    pub id: u64,
    /// What the retry does with it.
    pub after_retry: ChildAfterRetry,
}

/// What a retry with CHILDREN will do.
#[derive(Debug, Default)]
pub struct RetryPlan {
    /// The children of the job, and then theirs.
    pub children: Vec<FailedChild>,
    /// True if the plan has stopped early.
    pub has_more: bool,
}

impl RetryPlan {
    /// Returns true if CHILDREN may make a difference.
    #[must_use]
    pub fn runs_children(&self) -> bool {
        self.has_more || self.children.iter().any(|child| child.after_retry.may_run())
    }
}

/// Takes the reply to QGET or a row of PEEK. The plan is empty while the job runs.
pub async fn plan_retry(reader: &impl Reader, topic: &[u8], job: &Reply) -> RetryPlan {
    let mut plan = RetryPlan::default();
    let mut parents = VecDeque::new();
    if has_entries(job) && state_of(job).is_some_and(|state| state != b"leased") {
        parents.push_back((Bytes::copy_from_slice(topic), number_in(job, "first_id").unwrap_or(0)));
    }
    while let Some((topic, id)) = parents.pop_front() {
        let (id, max_body) = (id.to_string(), RESULT_TOO_LARGE.len().to_string());
        let request = words(&[b"QSTEPS", &topic, id.as_bytes(), b"MAXBODY", max_body.as_bytes()]);
        let entries = reader.read(request).await;
        plan.has_more |= entries.failure().is_some();
        for mut child in failed_children(rows_of(&entries)) {
            if plan.children.len() == CHILDREN_MAX || !reader.has_time() {
                return RetryPlan { has_more: true, ..plan };
            }
            if child.after_retry == ChildAfterRetry::Unknown {
                let request =
                    words(&[b"QGET", &child.topic, child.id.to_string().as_bytes(), b"MAXBODY", b"0"]);
                let job = reader.read(request).await;
                child.after_retry = match state_of(&job) {
                    None if job.failure().is_some() => ChildAfterRetry::Unknown,
                    None => ChildAfterRetry::PublishedAgain,
                    Some(b"dead") => ChildAfterRetry::Returns,
                    Some(_) => continue,
                };
                if child.after_retry == ChildAfterRetry::Returns && has_entries(&job) {
                    parents.push_back((child.topic.clone(), child.id));
                }
            }
            plan.children.push(child);
        }
    }
    plan
}

/// A child is `Unknown` if the entries of its parent do not decide what becomes of it.
fn failed_children(entries: &[Reply]) -> Vec<FailedChild> {
    let of_kind = |kind: &'static [u8]| entries.iter().filter(move |entry| bytes_in(entry, "kind") == kind);
    let steps: BTreeSet<&[u8]> = of_kind(b"step").map(|entry| bytes_in(entry, "name")).collect();
    let describe = |entry: &Reply| FailedChild {
        name: Bytes::copy_from_slice(bytes_in(entry, "name")),
        topic: Bytes::copy_from_slice(bytes_in(entry, "topic")),
        id: number_in(entry, "id").unwrap_or(0),
        after_retry: if steps.contains(bytes_in(entry, "name")) {
            ChildAfterRetry::Caught
        } else if bytes_in(entry, "value").starts_with(RESULT_TOO_LARGE.as_bytes()) {
            ChildAfterRetry::ResultTooLarge
        } else {
            ChildAfterRetry::Unknown
        },
    };
    of_kind(b"child").filter(|entry| bytes_in(entry, "state") == b"failed").map(describe).collect()
}

fn has_entries(job: &Reply) -> bool {
    number_in(job, "steps") > Some(0)
}

/// Only the default group has steps and children.
fn state_of(job: &Reply) -> Option<&[u8]> {
    let group = rows_of(field(job, "groups")).iter().find(|group| bytes_in(group, "group") == DEFAULT_GROUP);
    group.map(|group| bytes_in(group, "state"))
}
