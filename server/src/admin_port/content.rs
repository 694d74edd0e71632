//! Describes jobs, their entries and their events, as far as a viewer may see them.
//!
//! Invariant: without full access, no body, name, key, reason, result, progress, ID of a message,
//! or value of a header or step is in a description. Each field is copied by its name, so the new
//! fields of a newer leader stay out too.

use quorate_inspection::{JobValue, entry_name, entry_time_ms};
use quorate_protocol::reply::Reply;
use serde_json::{Value, json};

use super::json::{now_ms, to_json};
use super::names::{printable, printable_binary, printable_lines, whole_characters};
use super::query::{bytes_of, field, number_of, rows_of};

/// A list has this much of each body, reason and value.
pub(super) const PREVIEW_BYTES: usize = 160;
pub(super) const ENTRIES_SHOWN: usize = 200;
/// How the libraries begin the value of a step that has failed for good.
const FAILED_STEP: &[u8] = b"error:";
const GROUP_FIELDS: [&str; 12] = [
    "group",
    "state",
    "attempt",
    "worker",
    "failures",
    "reason_age",
    "due_in",
    "ttl",
    "node",
    "client",
    "dlq",
    "waits_for",
];

#[derive(Clone, Copy)]
pub(super) struct Content {
    pub(super) has_full_access: bool,
}

impl Content {
    /// The value of MAXBODY, if the page has room for `bytes`.
    pub(super) fn max_body(self, bytes: usize) -> usize {
        if self.has_full_access { bytes } else { 0 }
    }

    /// Like `max_body`, but enough to see that a step has failed.
    pub(super) fn max_value(self, bytes: usize) -> usize {
        self.max_body(bytes).max(FAILED_STEP.len())
    }

    /// What the maps of QGET and QHISTORY have in common.
    pub(super) fn message(self, map: &Reply) -> Value {
        let mut described =
            copy(map, &["size", "tenant", "parent_gone", "unread", "inbox_closed", "no_redrive"]);
        described["first_id"] = id_in(map, "first_id");
        for name in ["name", "key"] {
            described[name] = self.hidden(field(map, name));
        }
        described["body"] = match field(map, "body") {
            Reply::Bulk(body) if self.has_full_access => payload(body, size_of(map)),
            _ => Value::Null,
        };
        described
    }

    /// Describes a map of QGET.
    pub(super) fn job(self, job: &Reply, reason_bytes: usize) -> Value {
        let describe_group = |group: &Reply| {
            let mut described = copy(group, &GROUP_FIELDS);
            described["reason"] = self.text(bytes_of(field(group, "reason")), reason_bytes);
            described
        };
        let mut described = self.message(job);
        for name in ["state", "failures", "age", "priority", "published_at"] {
            described[name] = to_json(field(job, name), 0);
        }
        described["id"] = id_in(job, "id");
        described["groups"] = rows_of(field(job, "groups")).iter().map(describe_group).collect();
        described
    }

    /// Adds the headers and the parent of a job or an event.
    pub(super) fn add_details(self, described: &mut Value, map: &Reply) {
        let headers = if let Reply::Map(headers) = field(map, "headers") { &headers[..] } else { &[] };
        described["headers"] =
            headers.iter().map(|(name, value)| json!([to_json(name, 0), self.hidden(value)])).collect();
        let parent = field(map, "parent");
        described["parent"] = (*parent != Reply::Nil).then(|| relative(parent, &["topic", "name"])).into();
    }

    /// Describes the newest maps of QSTEPS. `job` is their map of QGET, or their event.
    pub(super) fn entries(self, entries: &[Reply], job: &Reply) -> Value {
        let now_ms = now_ms();
        let describe = |entry: &Reply| {
            let mut described =
                relative(entry, &["kind", "state", "age", "due_in", "awaited", "closed", "topic"]);
            let kind = bytes_of(field(entry, "kind"));
            let value = bytes_of(field(entry, "value"));
            let shown = &value[..self.max_body(value.len())];
            let is_name_shown = self.has_full_access || kind != b"message";
            described["name"] =
                json!(if is_name_shown { printable(entry_name(entry)) } else { String::new() });
            described["at"] = json!(entry_time_ms(entry, job, now_ms));
            described["value"] = json!(printable_lines(whole_characters(shown, size_of(entry))));
            described["is_cut"] = json!(self.has_full_access && shown.len() < size_of(entry));
            described["has_failed"] = json!(kind == b"step" && value.starts_with(FAILED_STEP));
            described
        };
        let earlier = entries.len().saturating_sub(ENTRIES_SHOWN);
        json!({ "rows": Vec::from_iter(entries[earlier..].iter().map(describe)), "earlier": earlier })
    }

    /// Describes what has happened in an event, without its message.
    pub(super) fn event(self, event: &Reply) -> Value {
        let names = ["outcome", "group", "attempt", "worker", "published_at", "started_at", "ended_at"];
        let mut described = copy(event, &names);
        described["reason"] = self.text(bytes_of(field(event, "reason")), usize::MAX);
        described
    }

    /// Describes a result or progress, without the prefix of its format.
    pub(super) fn job_value(self, value: &JobValue) -> Value {
        match value {
            JobValue::Missing => Value::Null,
            JobValue::TooLarge => json!({ "is_too_large": true }),
            JobValue::Unknown(failure) => to_json(&Reply::Error(failure.clone().into()), 0),
            JobValue::Found { .. } if !self.has_full_access => json!({ "is_hidden": true }),
            JobValue::Found { start, size } => {
                let rest =
                    start.strip_prefix(b"json:").or(start.strip_prefix(b"bytes:")).unwrap_or(&start[..]);
                let size =
                    usize::try_from(*size).unwrap_or(usize::MAX).saturating_sub(start.len() - rest.len());
                json!({ "size": size, "body": payload(rest, size) })
            }
        }
    }

    /// Up to `bytes` of a text that only full access shows.
    pub(super) fn text(self, text: &[u8], bytes: usize) -> Value {
        let shown = whole_characters(&text[..text.len().min(bytes)], text.len());
        json!(self.has_full_access.then(|| printable_lines(shown)))
    }

    fn hidden(self, value: &Reply) -> Value {
        if self.has_full_access { to_json(value, 0) } else { Value::Null }
    }
}

fn copy(map: &Reply, names: &[&str]) -> Value {
    names.iter().map(|name| (*name, to_json(field(map, name), 0))).collect()
}

/// An id is a text, because JavaScript would round a large number.
fn id_in(map: &Reply, name: &str) -> Value {
    json!(number_of(field(map, name)).to_string())
}

/// Copies fields, and the id of another job.
fn relative(map: &Reply, names: &[&str]) -> Value {
    let mut described = copy(map, names);
    described["id"] = id_in(map, "id");
    described
}

fn size_of(map: &Reply) -> usize {
    usize::try_from(number_of(field(map, "size"))).unwrap_or(usize::MAX)
}

/// Takes the first bytes of a body or value of `size` bytes.
fn payload(start: &[u8], size: usize) -> Value {
    let bytes = whole_characters(start, size);
    let is_binary = bytes.contains(&0) || str::from_utf8(bytes).is_err();
    let text = if is_binary { printable_binary(bytes) } else { printable_lines(bytes) };
    json!({ "text": text, "is_binary": is_binary, "bytes": bytes.len() })
}
