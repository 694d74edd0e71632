//! The JSON that the status page polls while it shows a topic or a job.
//! `page/data.d.ts` describes it.

use hyper::StatusCode;
use hyper::http::request::Parts;
use quorate_inspection::as_pattern;
use quorate_protocol::limits::RUN_TIME_BOUNDS_MS;
use quorate_protocol::reply::Reply;
use serde_json::{Value, json};

use super::content::{Content, PREVIEW_BYTES};
use super::job_search::Search;
use super::json::{identity, now_ms, to_json};
use super::node::Node;
use super::open_job::OpenJob;
use super::parameters::{name_parameter, parameter};
use super::query::{Query, field, number_of, rows_of};
use super::response::{Response, ok, text};
use super::{action_scope, actions, finished_jobs, tenants};

const PAGE_JOBS: usize = 25;

/// Answers `/page/job`, `/page/jobs` and `/page/job-ids`.
pub(super) async fn respond(request: &Parts, query: &Query<'_>, node: &Node) -> Response {
    let Some(topic) = name_parameter(request, "topic") else {
        return text(StatusCode::BAD_REQUEST, "name a topic");
    };
    let has_full_access = node.has_full_access;
    let search = Search { query, request, topic: &topic, has_full_access };
    if request.uri.path() == "/page/job-ids" {
        return ok("application/json", action_scope::describe(&search).await.to_string());
    }
    let (content, id) = (Content { has_full_access }, parameter(request, "id"));
    let open = OpenJob { query, topic: &topic, content };
    let now = now_ms();
    let lists = async {
        if request.uri.path() == "/page/job" { json!({}) } else { describe_lists(&search, content).await }
    };
    let (mut data, described) = tokio::join!(lists, open.describe(id.as_deref()));
    data["identity"] = json!(identity(query, node));
    data["now"] = json!(now);
    data["has_full_access"] = json!(has_full_access);
    data["actions"] = json!(if has_full_access { actions::permitted(query, &topic) } else { Vec::new() });
    data["job"] = described.job;
    data["past"] = described.past;
    data["output"] = described.output;
    ok("application/json", data.to_string())
}

async fn describe_lists(search: &Search<'_>, content: Content) -> Value {
    let rows = async {
        if search.state() == "finished" {
            ("finished", finished_jobs::page(search, content, PAGE_JOBS).await)
        } else {
            ("page", page(search, content).await)
        }
    };
    let (mut data, (name, rows), reasons) =
        tokio::join!(describe_topic(search.query, search.request, search.topic), rows, search.reasons());
    data[name] = rows;
    data["reasons"] = reasons;
    data
}

async fn describe_topic(query: &Query<'_>, request: &Parts, topic: &[u8]) -> Value {
    let info = query.ask(&[b"QINFO", topic]).await;
    let stats = query.ask(&[b"QSTATS", b"MATCH", &as_pattern(topic)]).await;
    let tenants = tenants::describe(query, request, topic, &info).await;
    let is_unknown = info == Reply::Nil && has_no_dead_letters(query, topic).await;
    let stats = rows_of(&stats).first();
    json!({
        "info": to_json(&info, usize::MAX),
        "stats": stats.map(|row| to_json(row, 0)),
        "run_times": stats.and_then(run_times),
        "tenants": tenants,
        "is_unknown": is_unknown,
    })
}

fn run_times(stats: &Reply) -> Option<Value> {
    let counts = Vec::from_iter(rows_of(field(stats, "run_times")).iter().map(number_of));
    let sum = number_of(field(stats, "run_time_sum"));
    (!counts.is_empty()).then(|| json!({ "counts": counts, "bounds": RUN_TIME_BOUNDS_MS, "sum": sum }))
}

async fn has_no_dead_letters(query: &Query<'_>, topic: &[u8]) -> bool {
    let first = [&b"PEEK"[..], topic, b"CURSOR", b"0", b"STATE", b"dead", b"COUNT", b"1", b"MAXBODY", b"0"];
    matches!(rows_of(&query.ask(&first).await), [_, Reply::Array(jobs)] if jobs.is_empty())
}

async fn page(search: &Search<'_>, content: Content) -> Value {
    let mut rows = Vec::new();
    let add = |job: &Reply| rows.push(content.job(job, PREVIEW_BYTES));
    let next = search.page(PAGE_JOBS, content.max_body(PREVIEW_BYTES), add).await;
    next.map_or_else(|error| error, |next| json!({ "rows": rows, "next": next }))
}
