//! Reads a page of the history of a topic, for the tab of its finished jobs.

use bytes::Bytes;
use quorate_inspection::{NOT_IN_HISTORY, Reader as _, first_line, result_in_event};
use quorate_protocol::reply::Reply;
use serde_json::{Value, json};

use super::content::{Content, PREVIEW_BYTES};
use super::job_search::Search;
use super::json::to_json;
use super::names::printable;
use super::parameters::{name_parameter, parameter};
use super::query::{bytes_of, field, rows_of};
use super::timed_reader::{POLLED_TIME_MAX_US, TimedReader};

/// Returns up to `count` events from the request's cursor on, and the next cursor.
pub(super) async fn page(search: &Search<'_>, content: Content, count: usize) -> Value {
    let command = match command(search, content) {
        Ok(command) => command,
        Err(refusal) => return to_json(&refusal, 0),
    };
    let group = name_parameter(search.request, "group");
    let has_outcome = parameter(search.request, "outcome").is_some();
    let is_wanted = |event: &&Reply| {
        let is_end = bytes_of(field(event, "outcome")) != b"failed";
        let is_in_group = group.as_deref().is_none_or(|group| bytes_of(field(event, "group")) == group);
        (is_end || has_outcome) && is_in_group
    };
    let reader = TimedReader::new(search.query, POLLED_TIME_MAX_US);
    let mut cursor = parameter(search.request, "cursor").unwrap_or(Bytes::from_static(b"0"));
    let mut rows = Vec::new();
    loop {
        let place = ["CURSOR".into(), cursor, "COUNT".into(), (count - rows.len()).to_string().into()];
        let reply = reader.read([&command[..], &place[..]].concat()).await;
        let [Reply::Bulk(next), Reply::Array(events)] = rows_of(&reply) else { return to_json(&reply, 0) };
        rows.extend(events.iter().filter(is_wanted).map(|event| describe(event, content)));
        cursor = next.clone();
        if cursor == "0" || rows.len() >= count || !reader.has_time() {
            let next = (cursor != "0").then(|| printable(&cursor));
            let not_searched = parameter(search.request, "contains").map(|_| NOT_IN_HISTORY);
            return json!({ "rows": rows, "next": next, "not_searched": not_searched });
        }
    }
}

fn command(search: &Search<'_>, content: Content) -> Result<Vec<Bytes>, Reply> {
    let mut words = vec!["QHISTORY".into(), Bytes::copy_from_slice(search.topic)];
    words.extend([Bytes::from("MAXBODY"), content.max_body(PREVIEW_BYTES).to_string().into()]);
    for (option, value) in search.options(None)? {
        if !["STATE", "GROUP"].contains(&option) {
            words.extend([Bytes::from(option), value.into()]);
        }
    }
    for (option, name) in [("OUTCOME", "outcome"), ("SINCE", "since"), ("UNTIL", "until")] {
        if let Some(value) = parameter(search.request, name) {
            words.extend([option.into(), value]);
        }
    }
    Ok(words)
}

fn describe(event: &Reply, content: Content) -> Value {
    let mut described = content.message(event);
    for name in ["outcome", "group", "published_at", "ended_at"] {
        described[name] = to_json(field(event, name), 0);
    }
    described["reason"] = content.text(first_line(bytes_of(field(event, "reason"))), PREVIEW_BYTES);
    described["result"] = json!(result_in_event(event).map(|result| content.job_value(&result)));
    described
}
