//! Finds the jobs that the parameters of a request describe.
//!
//! Invariant: without full access, no search looks at keys, bodies or reasons. Its hits would show
//! what the page hides.

use bytes::Bytes;
use hyper::http::request::Parts;
use quorate_inspection::{ReasonCounts, has_reason, literal_part};
use quorate_protocol::limits::{FETCH_MAX, NAME_MAX};
use quorate_protocol::reply::{Code, Reply};
use serde_json::{Value, json};

use super::json::to_json;
use super::names::{printable, printable_lines};
use super::parameters::{name_parameter, parameter};
use super::query::{Query, bytes_of, field, rows_of};
use crate::os::clock;

/// PEEK may return fewer jobs than there are. It is repeated at most this often and this long.
const PEEKS_MAX: usize = 64;
const PEEKS_TIME_MAX_US: u64 = 1_000_000;
const REASONS_MAX: usize = 20;

pub(super) struct Search<'a> {
    pub(super) query: &'a Query<'a>,
    pub(super) request: &'a Parts,
    pub(super) topic: &'a [u8],
    pub(super) has_full_access: bool,
}

impl Search<'_> {
    pub(super) fn state(&self) -> Bytes {
        parameter(self.request, "state").unwrap_or(Bytes::from_static(b"ready"))
    }

    /// Visits up to `count` jobs from the request's cursor on, and returns the next cursor.
    pub(super) async fn page(
        &self,
        count: usize,
        max_body: usize,
        visit: impl FnMut(&Reply),
    ) -> Result<Option<String>, Value> {
        self.run(parameter(self.request, "cursor"), count, max_body, visit).await
    }

    /// Counts the oldest dead letters by the first line of their reason.
    pub(super) async fn reasons(&self) -> Value {
        if !self.has_full_access || !self.state().eq_ignore_ascii_case(b"dead") {
            return Value::Null;
        }
        let mut counts = ReasonCounts::default();
        let count = |job: &Reply| counts.add(reason_of(job));
        let Ok(next) = self.run(None, FETCH_MAX as usize, 0, count).await else { return Value::Null };
        let counts = counts.groups();
        let jobs: u64 = counts.iter().map(|(_, jobs)| jobs).sum();
        let row = |(line, jobs): &(Vec<u8>, u64)| json!({ "reason": printable(line), "text": printable_lines(line), "jobs": jobs });
        let rows = Vec::from_iter(counts.iter().take(REASONS_MAX).map(row));
        json!({ "rows": rows, "jobs": jobs, "has_more": next.is_some() })
    }

    async fn run(
        &self,
        cursor: Option<Bytes>,
        mut missing: usize,
        max_body: usize,
        mut visit: impl FnMut(&Reply),
    ) -> Result<Option<String>, Value> {
        let reason = name_parameter(self.request, "reason");
        let options = self.options(reason.as_deref()).map_err(|error| to_json(&error, 0))?;
        let mut cursor = cursor.unwrap_or(Bytes::from_static(b"0"));
        let (max_body, until_us) = (max_body.to_string(), clock::mono() + PEEKS_TIME_MAX_US);
        for _ in 0..PEEKS_MAX {
            let count = missing.min(FETCH_MAX as usize).to_string();
            let mut words = vec![&b"PEEK"[..], self.topic, b"CURSOR", &cursor];
            words.extend([&b"COUNT"[..], count.as_bytes(), b"MAXBODY", max_body.as_bytes()]);
            words.extend(options.iter().flat_map(|(name, value)| [name.as_bytes(), value]));
            let reply = self.query.ask(&words).await;
            let [Reply::Bulk(next), Reply::Array(jobs)] = rows_of(&reply) else {
                return Err(to_json(&reply, 0));
            };
            for job in jobs.iter().filter(|job| reason.as_ref().is_none_or(|line| failed_with(job, line))) {
                visit(job);
                missing = missing.saturating_sub(1);
            }
            cursor = next.clone();
            if cursor == "0" || missing == 0 || clock::mono() > until_us {
                break;
            }
        }
        Ok((cursor != "0").then(|| printable(&cursor)))
    }

    pub(super) fn options(&self, reason: Option<&[u8]>) -> Result<Vec<(&'static str, Vec<u8>)>, Reply> {
        let [group, tenant, key] = ["group", "tenant", "key"].map(|name| name_parameter(self.request, name));
        // The cluster cannot compare first lines, but it can leave out most other jobs.
        let part = reason.map(literal_part).filter(|part| !part.is_empty());
        let part = part.map(|part| &part[..part.len().min(NAME_MAX)]);
        let text = parameter(self.request, "contains").as_deref().or(part).map(<[u8]>::to_vec);
        if !self.has_full_access && (key.is_some() || text.is_some() || reason.is_some()) {
            return Err(Reply::error(
                Code::NoPerm,
                "a search by key or text needs a node with --page-access full",
            ));
        }
        let state = Some(self.state().to_vec());
        let all = [("STATE", state), ("GROUP", group), ("TENANT", tenant), ("KEY", key), ("CONTAINS", text)];
        Ok(all.into_iter().filter_map(|(name, value)| Some((name, value?))).collect())
    }
}

fn failed_with(job: &Reply, line: &[u8]) -> bool {
    rows_of(field(job, "groups")).iter().any(|group| has_reason(reason_of(group), line))
}

fn reason_of(job: &Reply) -> &[u8] {
    bytes_of(field(job, "reason"))
}
