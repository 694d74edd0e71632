//! Describes the job that the viewer has opened: as it is now, and as its history knows it.

use quorate_protocol::inspection::{FailedChild, HistorySetting, events_of_job, plan_retry};
use quorate_protocol::reply::Reply;
use serde_json::{Value, json};

use super::content::{Content, PREVIEW_BYTES};
use super::json::to_json;
use super::names::printable;
use super::query::{Query, field, number_of, rows_of};
use super::timed_reader::{POLLED_TIME_MAX_US, TimedReader};

const BODY_BYTES: usize = 64 << 10;

pub(super) struct OpenJob<'a> {
    pub(super) query: &'a Query<'a>,
    pub(super) topic: &'a [u8],
    pub(super) content: Content,
    /// True if the cluster has histories and the option CHILDREN.
    pub(super) has_level_5: bool,
}

impl OpenJob<'_> {
    /// Returns the parts `job` and `past` of the response.
    pub(super) async fn describe(&self, id: Option<&[u8]>) -> (Value, Value) {
        let Some(id) = id else { return (Value::Null, Value::Null) };
        let max_body = self.content.max_body(BODY_BYTES).to_string();
        let job = self.query.ask(&[b"QGET", self.topic, id, b"MAXBODY", max_body.as_bytes()]).await;
        if !matches!(job, Reply::Map(_)) {
            let first_id = str::from_utf8(id).ok().and_then(|id| id.parse().ok());
            return (to_json(&job, 0), self.past(first_id, true).await);
        }
        let first_id = number_of(field(&job, "first_id"));
        let (entries, plan, past) =
            tokio::join!(self.entries(&job, id), self.plan(&job), self.past(Some(first_id), false));
        let mut described = self.content.job(&job, usize::MAX);
        self.content.add_details(&mut described, &job);
        described["entries"] = entries;
        described["retry_plan"] = plan;
        (described, past)
    }

    async fn entries(&self, job: &Reply, id: &[u8]) -> Value {
        if number_of(field(job, "steps")) == 0 {
            return Value::Null;
        }
        let max_body = self.content.max_body(PREVIEW_BYTES).to_string();
        match self.query.ask(&[b"QSTEPS", self.topic, id, b"MAXBODY", max_body.as_bytes()]).await {
            error @ Reply::Error(_) => to_json(&error, 0),
            entries => self.content.entries(rows_of(&entries)),
        }
    }

    async fn plan(&self, job: &Reply) -> Value {
        if !self.has_level_5 {
            return Value::Null;
        }
        let plan = plan_retry(&TimedReader::new(self.query, POLLED_TIME_MAX_US), self.topic, job).await;
        let describe = |child: &FailedChild| {
            json!({
                "name": printable(&child.name),
                "topic": printable(&child.topic),
                "id": child.id.to_string(),
                "may_run": child.after_retry.may_run(),
                "text": child.after_retry.text(),
            })
        };
        json!({ "rows": Vec::from_iter(plan.children.iter().map(describe)), "has_more": plan.has_more })
    }

    /// The events of a job. For one that is gone, also its message from the newest end.
    async fn past(&self, first_id: Option<u64>, is_gone: bool) -> Value {
        let Some(first_id) = first_id.filter(|_| self.has_level_5) else { return Value::Null };
        let reader = TimedReader::new(self.query, POLLED_TIME_MAX_US);
        let max_body = if is_gone { self.content.max_body(BODY_BYTES) } else { 0 };
        let found = events_of_job(&reader, self.topic, first_id, max_body).await;
        if let HistorySetting::Unknown(failure) = found.setting {
            return to_json(&Reply::Error(failure.into()), 0);
        }
        let end = found.events.iter().find(|event| *field(event, "size") != Reply::Nil).filter(|_| is_gone);
        let ended_job = end.map(|event| {
            let mut described = self.content.message(event);
            self.content.add_details(&mut described, event);
            described["entries"] = self.content.entries(rows_of(field(event, "entries")));
            described["steps"] = json!(number_of(field(event, "steps")));
            described
        });
        json!({
            "events": Vec::from_iter(found.events.iter().map(|event| self.content.event(event))),
            "has_more": found.has_more,
            "is_off": found.setting == HistorySetting::Off,
            "ended_job": ended_job,
        })
    }
}
