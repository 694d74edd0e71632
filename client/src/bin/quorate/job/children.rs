//! Says what a retry will do with the failed children of a job.

use bytes::Bytes;
use quorate_client::Client;
use quorate_protocol::inspection::{FailedChild, RetryPlan, plan_retry};

use super::get::get;
use crate::cells;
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
        screen.note("further children may have failed; a retry treats them by the same rules");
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
