//! Describes the job that the viewer has opened: as it is now, and as its history knows it.

use quorate_inspection::{
    FailedChild, HistorySetting, JobEvents, JobOutput, awaited_lock, events_of_job, final_outcome,
    plan_retry, present_entries,
};
use quorate_protocol::limits::EVENT_VALUE_BYTES_MAX;
use quorate_protocol::reply::Reply;
use serde_json::{Value, json};

use super::content::{Content, ENTRIES_SHOWN, PREVIEW_BYTES};
use super::json::to_json;
use super::names::printable;
use super::query::{Query, field, number_of, rows_of};
use super::timed_reader::{POLLED_TIME_MAX_US, TimedReader};

const BODY_BYTES: usize = 64 << 10;

pub(super) struct OpenJob<'a> {
    pub(super) query: &'a Query<'a>,
    pub(super) topic: &'a [u8],
    pub(super) content: Content,
}

/// The parts of the response with these names.
#[derive(Default)]
pub(super) struct Description {
    pub(super) job: Value,
    pub(super) past: Value,
    pub(super) output: Value,
}

impl OpenJob<'_> {
    pub(super) async fn describe(&self, id: Option<&[u8]>) -> Description {
        let Some(id) = id else { return Description::default() };
        let max_body = self.content.max_body(BODY_BYTES).to_string();
        let job = self.query.ask(&[b"QGET", self.topic, id, b"MAXBODY", max_body.as_bytes()]).await;
        if !matches!(job, Reply::Map(_)) {
            let rest = match str::from_utf8(id).ok().and_then(|id| id.parse().ok()) {
                Some(first_id) => self.past_and_output(first_id, true).await,
                None => Description::default(),
            };
            return Description { job: to_json(&job, 0), ..rest };
        }
        let first_id = number_of(field(&job, "first_id"));
        let (reader, scope) = (TimedReader::new(self.query, POLLED_TIME_MAX_US), self.query.scope(b"*"));
        let (entries, plan, lock, rest) = tokio::join!(
            self.entries(&job, id),
            self.plan(&job),
            awaited_lock(&reader, &scope, &job),
            self.past_and_output(first_id, false)
        );
        let mut described = self.content.job(&job, usize::MAX);
        self.content.add_details(&mut described, &job);
        described["entries"] = entries;
        described["awaited_lock"] = json!(lock.as_deref().map(printable));
        described["retry_plan"] = plan;
        Description { job: described, ..rest }
    }

    async fn entries(&self, job: &Reply, id: &[u8]) -> Value {
        // QSTEPS also returns the values of the entries that the page leaves out.
        let value_bytes = match usize::try_from(number_of(field(job, "steps"))) {
            Ok(0) => return Value::Null,
            Ok(1..=ENTRIES_SHOWN) => EVENT_VALUE_BYTES_MAX,
            _ => PREVIEW_BYTES,
        };
        let max_body = self.content.max_value(value_bytes).to_string();
        match self.query.ask(&[b"QSTEPS", self.topic, id, b"MAXBODY", max_body.as_bytes()]).await {
            error @ Reply::Error(_) => to_json(&error, 0),
            entries => self.content.entries(rows_of(&entries), job),
        }
    }

    async fn plan(&self, job: &Reply) -> Value {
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

    async fn past_and_output(&self, first_id: u64, is_gone: bool) -> Description {
        let reader = TimedReader::new(self.query, POLLED_TIME_MAX_US);
        let max_bytes = self.content.max_value(BODY_BYTES);
        let history = events_of_job(&reader, self.topic, first_id, max_bytes).await;
        let output = JobOutput::read(&reader, self.topic, first_id, &history.events, max_bytes).await;
        Description {
            job: Value::Null,
            past: self.past(&reader, history, is_gone).await,
            output: json!({
                "result": self.content.job_value(&output.result),
                "progress": self.content.job_value(&output.progress),
            }),
        }
    }

    /// The events of a job. For one that is gone, also its message from the newest end.
    async fn past(&self, reader: &TimedReader<'_>, found: JobEvents, is_gone: bool) -> Value {
        if let HistorySetting::Unknown(failure) = found.setting {
            return to_json(&Reply::Error(failure.into()), 0);
        }
        let end = found.events.iter().find(|event| *field(event, "size") != Reply::Nil).filter(|_| is_gone);
        let entries = present_entries(reader, end.unwrap_or(&Reply::Nil)).await;
        let ended_job = end.map(|event| {
            let mut described = self.content.message(event);
            self.content.add_details(&mut described, event);
            described["entries"] = self.content.entries(&entries, event);
            described["steps"] = json!(number_of(field(event, "steps")));
            described
        });
        json!({
            "events": Vec::from_iter(found.events.iter().map(|event| self.content.event(event))),
            "has_more": found.has_more,
            "is_off": found.setting == HistorySetting::Off,
            "ended_job": ended_job,
            "final_outcome": found.events.first().filter(|_| is_gone).map(|it| printable(final_outcome(self.topic, it))),
        })
    }
}
