//! Answers `/page/search`: one search among the jobs, dead letters and events of all topics.
//!
//! Invariant: without full access, no search looks at names, keys, bodies or reasons. Its hits
//! would show what the page hides.

use bytes::Bytes;
use hyper::http::request::Parts;
use quorate_inspection::{
    Found, Hit, NOT_IN_HISTORY, STATES, Search, SearchCursor, first_line, result_in_event,
};
use quorate_protocol::reply::{Code, Reply};
use serde_json::{Value, json};

use super::content::{Content, PREVIEW_BYTES};
use super::json::{identity, now_ms, to_json};
use super::names::printable;
use super::node::Node;
use super::parameters::{name_parameter, parameter, pattern_parameter};
use super::query::{Query, bytes_of, field};
use super::response::{Response, ok};
use super::timed_reader::TimedReader;

const HITS_SHOWN: usize = 100;
/// With the time of the last reads, this stays below the time for which the page waits.
const TIME_MAX_US: u64 = 4_000_000;

pub(super) async fn respond(request: &Parts, query: &Query<'_>, node: &Node) -> Response {
    let content = Content { has_full_access: node.has_full_access };
    let found = match search_of(request, content) {
        Ok(None) => Value::Null,
        Ok(Some(search)) => match search.run(&TimedReader::new(query, TIME_MAX_US)).await {
            Ok(found) => describe(&found, content),
            Err(failure) => to_json(&Reply::Error(failure.into()), 0),
        },
        Err(refusal) => to_json(&refusal, 0),
    };
    let data = json!({
        "identity": identity(query, node),
        "has_full_access": node.has_full_access,
        "found": found,
    });
    ok("application/json", data.to_string())
}

/// Returns `None` if the viewer has not searched yet.
fn search_of(request: &Parts, content: Content) -> Result<Option<Search>, Reply> {
    let Some(topics) = pattern_parameter(request, "match") else { return Ok(None) };
    let [name, tenant, key, text] = ["name", "tenant", "key", "contains"].map(|it| parameter(request, it));
    if !content.has_full_access && (name.is_some() || key.is_some() || text.is_some()) {
        let text = "a search by name, key or text needs a node with --page-access full";
        return Err(Reply::error(Code::NoPerm, text));
    }
    let known = |given: Bytes| {
        let unknown = || Reply::error(Code::Err, format!("the state must be one of {}", STATES.join(", ")));
        STATES.into_iter().find(|state| given == state).ok_or_else(unknown)
    };
    let state = parameter(request, "state").map(known).transpose()?;
    let max_body = content.max_body(PREVIEW_BYTES);
    let cursor = |text: Vec<u8>| {
        SearchCursor::parse(&text).ok_or_else(|| Reply::error(Code::Err, "the link is damaged; search again"))
    };
    Ok(Some(Search {
        topics,
        name,
        tenant,
        key,
        text,
        state,
        since_ms: time_parameter(request, "since")?,
        until_ms: time_parameter(request, "until")?,
        after: name_parameter(request, "cursor").map(cursor).transpose()?,
        count: HITS_SHOWN,
        max_body,
        now_ms: now_ms(),
    }))
}

fn time_parameter(request: &Parts, name: &str) -> Result<Option<u64>, Reply> {
    let Some(text) = parameter(request, name) else { return Ok(None) };
    let ms = str::from_utf8(&text).ok().and_then(|text| text.parse::<u64>().ok());
    ms.map(Some).ok_or_else(|| Reply::error(Code::Err, format!("{name} takes milliseconds since 1970")))
}

fn describe(found: &Found, content: Content) -> Value {
    let describe_hit = |hit: &Hit| {
        let mut described = content.message(hit.fields());
        described["topic"] = json!(printable(&hit.topic));
        described["first_id"] = json!(hit.first_id.to_string());
        described["state"] = json!(printable(hit.state()));
        described["time"] = json!(hit.time_ms);
        described["result"] = json!(result_in_event(hit.fields()).map(|result| content.job_value(&result)));
        described["reason"] =
            content.text(first_line(bytes_of(field(hit.fields(), "reason"))), PREVIEW_BYTES);
        described
    };
    let unfinished = found.unfinished.iter().map(|(topic, why)| json!([printable(topic), why]));
    json!({
        "rows": Vec::from_iter(found.hits.iter().map(describe_hit)),
        "has_more": found.has_more,
        "next": found.hits.last().filter(|_| found.has_more).map(|hit| printable(&hit.cursor().to_bytes())),
        "topics": found.topics,
        "has_more_topics": found.has_more_topics,
        "unfinished": Vec::from_iter(unfinished),
        "not_searched": found.has_searched_history.then_some(NOT_IN_HISTORY),
        "without_history": Vec::from_iter(found.without_history.iter().map(|topic| printable(topic))),
    })
}
