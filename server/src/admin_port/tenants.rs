//! The tenants of a topic for the status page, with their jobs and dead letters.

use std::cmp::Reverse;

use hyper::http::request::Parts;
use quorate_inspection::{DeadLetterCounts, as_pattern, count_by_tenant};
use quorate_protocol::limits::FETCH_MAX;
use quorate_protocol::reply::Reply;
use serde_json::{Value, json};

use super::json::to_json;
use super::names::printable;
use super::parameters::name_parameter;
use super::query::{Query, bytes_of, field, number_of, rows_of};
use super::timed_reader::{POLLED_TIME_MAX_US, TimedReader};

/// The page shows the longest backlogs among the first tenants by name.
const TENANTS_READ: &[u8] = b"1000";
const TENANTS_SHOWN: usize = 100;
const DEAD_LETTERS_READ: usize = 2 * FETCH_MAX as usize;
/// QINFO does not count a tenant that has only dead letters. This many are read to look for one.
const DEAD_LETTERS_PROBED: usize = 25;

/// The first tenants, or those whose names begin with the one that the viewer searches for.
pub(super) async fn describe(query: &Query<'_>, request: &Parts, topic: &[u8], info: &Reply) -> Value {
    let has_tenants = number_of(field(info, "tenants")) > 0;
    let chosen_group = name_parameter(request, "group");
    let mut dead = dead_letters(query, topic, chosen_group.as_deref(), has_tenants).await;
    if !has_tenants && dead.as_ref().is_none_or(|dead| dead.tenants.is_empty()) {
        return Value::Null;
    }
    let group = chosen_group.unwrap_or_else(|| first_group(info).to_vec());
    let prefix = name_parameter(request, "tenant").unwrap_or_default();
    let pattern = [as_pattern(&prefix), b"*".to_vec()].concat();
    let options = [&b"GROUP"[..], &group, b"MATCH", &pattern, b"COUNT", TENANTS_READ, b"CURSOR", b"0"];
    let reply = if has_tenants {
        query.ask(&[&[b"QTENANTS", topic], &options[..]].concat()).await
    } else {
        Reply::Array(vec![Reply::text("0"), Reply::Array(Vec::new())])
    };
    let [next, listed] = rows_of(&reply) else { return to_json(&reply, 0) };
    let has_unread = bytes_of(next) != b"0";
    let mut rows = Vec::new();
    for tenant in rows_of(listed) {
        let mut row = to_json(tenant, usize::MAX);
        let name = bytes_of(field(tenant, "tenant"));
        row["dead"] = json!(dead.as_mut().map(|dead| dead.tenants.remove(name).unwrap_or(0)));
        rows.push(row);
    }
    // The others have only dead letters, unless they are in the unread part of the list.
    for (name, jobs) in dead.iter().flat_map(|dead| &dead.tenants) {
        if !has_unread && name.starts_with(&prefix) {
            rows.push(
                json!({ "tenant": printable(name), "ready": 0, "delayed": 0, "leased": 0, "dead": jobs }),
            );
        }
    }
    let jobs =
        |row: &Value| ["ready", "delayed", "leased", "dead"].map(|state| row[state].as_u64().unwrap_or(0));
    rows.sort_by_cached_key(|row| Reverse(jobs(row).iter().sum::<u64>()));
    let has_more = rows.len() > TENANTS_SHOWN;
    rows.truncate(TENANTS_SHOWN);
    json!({
        "rows": rows,
        "has_more": has_more,
        "has_unread": has_unread,
        "group": printable(&group),
        "dead_of_oldest": dead.filter(|dead| dead.has_more).map(|dead| dead.examined),
    })
}

fn first_group(info: &Reply) -> &[u8] {
    let mut groups = rows_of(field(info, "groups")).iter().map(|group| bytes_of(field(group, "group")));
    groups.clone().find(|name| name == b"default").or(groups.next()).unwrap_or(b"default")
}

/// Returns `None` if the viewer cannot read them.
async fn dead_letters(
    query: &Query<'_>,
    topic: &[u8],
    group: Option<&[u8]>,
    has_tenants: bool,
) -> Option<DeadLetterCounts> {
    let reader = TimedReader::new(query, POLLED_TIME_MAX_US);
    if !has_tenants {
        let first = count_by_tenant(&reader, topic, group, DEAD_LETTERS_PROBED).await.ok()?;
        if first.tenants.is_empty() || !first.has_more {
            return Some(first);
        }
    }
    count_by_tenant(&reader, topic, group, DEAD_LETTERS_READ).await.ok()
}
