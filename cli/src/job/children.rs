//! Says what a retry will do with the failed children of a job, and warns of a parent
//! that is gone.

use bytes::Bytes;
use quorate_client::Client;
use quorate_client::reply::Reply;
use quorate_inspection::{FailedChild, RetryPlan, plan_retry};

use super::get::get;
use crate::cells;
use crate::fields::{bytes_in, number_in};
use crate::output::{Screen, heading};
use crate::timed_reader::{DETAILS_TIME_MAX, TimedReader};

pub(super) fn print_plan(screen: &Screen, plan: &RetryPlan) {
    if plan.children.is_empty() {
        return;
    }
    let row = |child: &FailedChild| {
        let job = format!("{} {}", cells::name(&child.topic), child.id);
        vec![cells::name(&child.name), job, child.after_retry.text().to_owned()]
    };
    let names = heading(&["failed child", "job", "after a retry with --children"]);
    screen.line("");
    screen.table(&Vec::from_iter([names].into_iter().chain(plan.children.iter().map(row))));
    if plan.has_more {
        screen.note("more children may have failed; a retry treats them by the same rules");
    }
}

/// Takes a map of QGET.
pub(super) fn is_parent_gone(job: &Reply) -> bool {
    number_in(job, "parent_gone") == Some(1)
}

/// Returns true for the dead letter that holds the unread messages of a job.
pub(super) fn holds_unread(job: &Reply) -> bool {
    bytes_in(job, "no_redrive") == b"unread"
}

/// Why REDRIVE and a retry of all jobs leave this dead letter.
pub(super) fn no_redrive(job: &Reply) -> Option<&'static str> {
    Some(match bytes_in(job, "no_redrive") {
        b"" => return None,
        b"unread" => "it holds the unread messages of a job, and is no job itself",
        b"cancelled" => "a job above it was cancelled",
        _ => "a job above it has gone on after the failure",
    })
}

pub(super) fn parent_cell(job: &Reply) -> String {
    if is_parent_gone(job) { "gone" } else { "-" }.to_owned()
}

pub(super) fn warn_of_gone_parent(screen: &Screen, jobs: &str) {
    if !screen.is_json() {
        screen
            .note(&format!("the parent of {jobs} is gone; if it was cancelled, a retry does unwanted work"));
    }
}

/// Without its children, such a job would find their failures, and die again.
pub(super) async fn warn_of_plain_retry(client: &Client, screen: &Screen, topic: &Bytes, id: u64) {
    if screen.is_json() {
        return;
    }
    let Ok(job) = get(client, topic, id, Some(0)).await else { return };
    let plan = plan_retry(&TimedReader::new(client, DETAILS_TIME_MAX), topic, &job).await;
    if plan.children.iter().any(|child| child.after_retry.may_run()) {
        screen.note(&format!(
            "job {id} has failed children, so it may fail again; --children retries them too"
        ));
    }
}
