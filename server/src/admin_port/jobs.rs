//! The JSON that the status page polls while it shows a topic. `page/data.d.ts` describes it.
//!
//! Invariant: without full access, no body, key, reason or value of a header or step is in it.
//! Each field of a job is copied by its name, so the new fields of a newer leader stay out too.

use std::cmp::Reverse;

use bytes::Bytes;
use hyper::StatusCode;
use hyper::http::request::Parts;
use quorate_protocol::reply::Reply;
use serde_json::{Value, json};

use super::actions;
use super::job_search::Search;
use super::json::{identity, to_json};
use super::names::{printable_lines, whole_characters};
use super::node::Node;
use super::parameters::{name_parameter, parameter};
use super::query::{Query, bytes_of, field, number_of, rows_of};
use super::response::{Response, ok, text};

const PAGE_JOBS: usize = 25;
const ENTRIES_SHOWN: usize = 200;
/// The page shows the longest backlogs among the first tenants by name.
const TENANTS_READ: &[u8] = b"1000";
const TENANTS_SHOWN: usize = 100;
/// A list has this much of each body and reason, and the open job this much of its body.
const PREVIEW_BYTES: usize = 160;
const BODY_BYTES: usize = 64 << 10;

/// The jobs of one topic, as a viewer may see them.
struct Jobs<'a> {
    query: &'a Query<'a>,
    topic: &'a [u8],
    has_full_access: bool,
}

/// Answers `/page/jobs` and `/page/job-ids`.
pub(super) async fn respond(request: &Parts, query: &Query<'_>, node: &Node) -> Response {
    let Some(topic) = name_parameter(request, "topic") else {
        return text(StatusCode::BAD_REQUEST, "name a topic");
    };
    let has_full_access = node.has_full_access;
    let search = Search { query, request, topic: &topic, has_full_access };
    if request.uri.path() == "/page/job-ids" {
        return ok("application/json", search.ids().await.to_string());
    }
    let jobs = Jobs { query, topic: &topic, has_full_access };
    let (mut data, page, reasons, job) = tokio::join!(
        jobs.info(request),
        jobs.page(&search),
        search.reasons(),
        jobs.one(parameter(request, "id"))
    );
    data["identity"] = json!(identity(query, node));
    data["has_full_access"] = json!(has_full_access);
    data["actions"] = json!(if has_full_access { actions::permitted(query, &topic) } else { Vec::new() });
    data["page"] = page;
    data["reasons"] = reasons;
    data["job"] = job;
    ok("application/json", data.to_string())
}

/// Returns the pattern that matches only this name.
fn escaped(name: &[u8]) -> Vec<u8> {
    name.iter().flat_map(|byte| b"*?[\\".contains(byte).then_some(b'\\').into_iter().chain([*byte])).collect()
}

impl Jobs<'_> {
    /// Returns the parts that describe the topic.
    async fn info(&self, request: &Parts) -> Value {
        let info = self.query.ask(&[b"QINFO", self.topic]).await;
        let stats = self.query.ask(&[b"QSTATS", b"MATCH", &escaped(self.topic)]).await;
        json!({
            "info": to_json(&info, usize::MAX),
            "stats": rows_of(&stats).first().map(|row| to_json(row, 0)),
            "tenants": self.tenants(request, &info).await,
            "is_unknown": info == Reply::Nil && self.has_no_dead_letters().await,
        })
    }

    async fn has_no_dead_letters(&self) -> bool {
        let first =
            [&b"PEEK"[..], self.topic, b"CURSOR", b"0", b"STATE", b"dead", b"COUNT", b"1", b"MAXBODY", b"0"];
        matches!(rows_of(&self.query.ask(&first).await), [_, Reply::Array(jobs)] if jobs.is_empty())
    }

    /// The first tenants, or those whose names begin with the one that the viewer searches for.
    async fn tenants(&self, request: &Parts, info: &Reply) -> Value {
        let mut groups = rows_of(field(info, "groups")).iter().map(|group| bytes_of(field(group, "group")));
        let first = groups.clone().find(|name| name == b"default").or(groups.next());
        let Some(first) = first.filter(|_| number_of(field(info, "tenants")) > 0) else { return Value::Null };
        let group = name_parameter(request, "group").unwrap_or(first.to_vec());
        let pattern =
            [escaped(&name_parameter(request, "tenant").unwrap_or_default()), b"*".to_vec()].concat();
        let options = [&b"GROUP"[..], &group, b"MATCH", &pattern, b"COUNT", TENANTS_READ, b"CURSOR", b"0"];
        let reply = self.query.ask(&[&[b"QTENANTS", self.topic], &options[..]].concat()).await;
        let [next, rows] = rows_of(&reply) else { return to_json(&reply, 0) };
        let group = to_json(&Reply::Bulk(group.into()), 0);
        let mut rows = Vec::from_iter(rows_of(rows));
        let jobs = |row: &Reply| ["ready", "delayed", "leased"].map(|state| number_of(field(row, state)));
        rows.sort_by_cached_key(|row| Reverse(jobs(row).iter().sum::<u64>()));
        let shown = Vec::from_iter(rows.iter().take(TENANTS_SHOWN).map(|row| to_json(row, usize::MAX)));
        let (has_more, has_unread) = (rows.len() > TENANTS_SHOWN, bytes_of(next) != b"0");
        json!({ "rows": shown, "has_more": has_more, "has_unread": has_unread, "group": group })
    }

    async fn page(&self, search: &Search<'_>) -> Value {
        let mut rows = Vec::new();
        let add = |job: &Reply| rows.push(self.describe(job, PREVIEW_BYTES));
        let next = search.page(PAGE_JOBS, self.max_body(PREVIEW_BYTES), add).await;
        next.map_or_else(|error| error, |next| json!({ "rows": rows, "next": next }))
    }

    async fn one(&self, id: Option<Bytes>) -> Value {
        let Some(id) = id else { return Value::Null };
        let max_body = self.max_body(BODY_BYTES).to_string();
        let job = self.query.ask(&[b"QGET", self.topic, &id, b"MAXBODY", max_body.as_bytes()]).await;
        let Reply::Map(headers) = field(&job, "headers") else {
            return job.failure().map(|_| to_json(&job, 0)).into();
        };
        let content = |reply: &Reply| if self.has_full_access { to_json(reply, 0) } else { Value::Null };
        let mut described = self.describe(&job, usize::MAX);
        described["headers"] =
            headers.iter().map(|(name, value)| json!([to_json(name, 0), content(value)])).collect();
        let parent = field(&job, "parent");
        described["parent"] = (*parent != Reply::Nil).then(|| relative(parent, &["topic", "name"])).into();
        described["entries"] =
            if number_of(field(&job, "steps")) > 0 { self.entries(&id).await } else { Value::Null };
        described
    }

    async fn entries(&self, id: &[u8]) -> Value {
        let max_body = self.max_body(PREVIEW_BYTES).to_string();
        let reply = self.query.ask(&[b"QSTEPS", self.topic, id, b"MAXBODY", max_body.as_bytes()]).await;
        if reply.failure().is_some() {
            return to_json(&reply, 0);
        }
        let describe = |entry: &Reply| {
            let mut described =
                relative(entry, &["kind", "name", "state", "age", "due_in", "awaited", "topic"]);
            let size = usize::try_from(number_of(field(entry, "size"))).unwrap_or(usize::MAX);
            described["value"] =
                json!(printable_lines(whole_characters(bytes_of(field(entry, "value")), size)));
            described
        };
        let rows = rows_of(&reply);
        let earlier = rows.len().saturating_sub(ENTRIES_SHOWN);
        json!({ "rows": Vec::from_iter(rows[earlier..].iter().map(describe)), "earlier": earlier })
    }

    fn max_body(&self, bytes: usize) -> usize {
        if self.has_full_access { bytes } else { 0 }
    }

    fn describe(&self, job: &Reply, reason_bytes: usize) -> Value {
        let describe_group = |group: &Reply| {
            let names = [
                "group",
                "state",
                "failures",
                "reason_age",
                "due_in",
                "ttl",
                "node",
                "client",
                "dlq",
                "waits_for",
            ];
            let (mut described, reason) = (copy(group, &names), bytes_of(field(group, "reason")));
            let shown = whole_characters(&reason[..reason.len().min(reason_bytes)], reason.len());
            described["reason"] = json!(self.has_full_access.then(|| printable_lines(shown)));
            described
        };
        let mut described = copy(job, &["state", "failures", "age", "priority", "size", "tenant"]);
        described["key"] = json!(self.has_full_access.then(|| to_json(field(job, "key"), 0)));
        // JavaScript would round a large number.
        for name in ["id", "first_id"] {
            described[name] = json!(number_of(field(job, name)).to_string());
        }
        described["groups"] = rows_of(field(job, "groups")).iter().map(describe_group).collect();
        described["body"] = json!(self.has_full_access.then(|| body(job)));
        described
    }
}

fn copy(map: &Reply, names: &[&str]) -> Value {
    names.iter().map(|name| (*name, to_json(field(map, name), 0))).collect()
}

/// Copies fields, and the id of another job as text.
fn relative(map: &Reply, names: &[&str]) -> Value {
    let mut described = copy(map, names);
    described["id"] = json!(number_of(field(map, "id")).to_string());
    described
}

fn body(job: &Reply) -> Value {
    let size = usize::try_from(number_of(field(job, "size"))).unwrap_or(usize::MAX);
    let bytes = whole_characters(bytes_of(field(job, "body")), size);
    let is_binary = bytes.contains(&0) || str::from_utf8(bytes).is_err();
    let text = if is_binary { bytes.escape_ascii().to_string() } else { printable_lines(bytes) };
    json!({ "text": text, "is_binary": is_binary, "bytes": bytes.len() })
}
