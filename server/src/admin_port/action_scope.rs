//! Answers `/page/job-ids`: which jobs a retry or a removal would reach.

use quorate_inspection::{JobChange, JobScope, Target};
use quorate_protocol::limits::FETCH_MAX;
use quorate_protocol::reply::Reply;
use serde_json::{Value, json};

use super::job_search::Search;
use super::json::to_json;
use super::names::printable;
use super::parameters::{name_parameter, parameter};
use super::timed_reader::{POLLED_TIME_MAX_US, TimedReader};

/// Describes the job with the request's id, or else the next jobs that its search finds.
pub(super) async fn describe(search: &Search<'_>) -> Value {
    let (request, reader) = (search.request, TimedReader::new(search.query, POLLED_TIME_MAX_US));
    let is_retry = parameter(request, "action").is_some_and(|action| action == "retry");
    let change = if is_retry { JobChange::Retry } else { JobChange::Remove };
    if let Some(id) = parameter(request, "id") {
        let id = str::from_utf8(&id).ok().and_then(|id| id.parse().ok()).unwrap_or(0);
        let group = name_parameter(request, "group").filter(|_| is_retry);
        return match JobScope::of_job(&reader, search.topic, change, id, group.as_deref()).await {
            (_, error @ Reply::Error(_)) => to_json(&error, 0),
            (scope, _) => scope_to_json(&scope, None),
        };
    }
    let mut scope = JobScope::new(&reader, search.topic, change).await;
    let reason = name_parameter(request, "reason");
    let next = search.page(4 * FETCH_MAX as usize, 0, |job| scope.add_listed(job, reason.as_deref())).await;
    next.map_or_else(|error| error, |next| scope_to_json(&scope, next.as_deref()))
}

fn scope_to_json(scope: &JobScope, next: Option<&str>) -> Value {
    // An id is a text, because JavaScript would round a large number.
    let target =
        |it: &Target| json!({ "id": it.id.to_string(), "group": it.group.as_deref().map(printable) });
    json!({
        "targets": Vec::from_iter(scope.targets.iter().map(target)),
        "groups": Vec::from_iter(scope.groups.iter().map(|(group, jobs)| json!([printable(group), jobs]))),
        "names_groups": scope.names_groups(),
        "reaches_all_groups": scope.reaches_all_groups,
        "waiting": scope.waiting,
        "without_parent": scope.without_parent,
        "with_parent": scope.with_parent,
        "may_have_children": scope.possible_parent.is_some(),
        "children": scope.children.map(|it| json!({ "open": it.open, "failed": it.failed })),
        "skipped": scope.skipped.len(),
        "next": next,
    })
}
