//! `quorate queue tenants`: the tenants of a topic that have the most jobs and dead letters.

use std::cmp::Reverse;

use bytes::Bytes;
use quorate_client::reply::Reply;
use quorate_client::{Client, Error};
use quorate_inspection::{DeadLetterCounts, count_by_tenant};
use quorate_protocol::limits::{MATCH_WORK, TOPICS_COUNT_MAX};
use quorate_protocol::pattern::matches_pattern;
use serde_json::json;

use crate::cells;
use crate::fields::{bytes_in, field, items, number, number_in};
use crate::hints::Hints;
use crate::job_arguments::TenantList;
use crate::output::{Screen, heading, json};
use crate::pages::{Pages, unknown_topic};
use crate::timed_reader::{DETAILS_TIME_MAX, TimedReader};

const DEAD_LETTERS_MAX: usize = 100_000;

pub(crate) async fn run(
    client: &Client,
    screen: &Screen,
    hints: &Hints<'_>,
    args: &TenantList,
) -> Result<(), Error> {
    let info = client.call(["QINFO".into(), args.topic.clone()]).await.unwrap_or(Reply::Nil);
    let groups = items(field(&info, "groups"));
    let named = |name: &[u8]| groups.iter().find(|group| bytes_in(group, "group") == name);
    let group = args.group.as_deref().map_or_else(|| named(b"default").or(groups.first()), named);
    let name = args.group.clone().or(group.map(|group| Bytes::copy_from_slice(bytes_in(group, "group"))));
    let mut pages = Pages::new(client, "QTENANTS", &args.topic)
        .option("GROUP", name.as_deref())
        .option("MATCH", args.pattern.as_deref());
    let reader = TimedReader::new(client, DETAILS_TIME_MAX);
    // A monitor may list tenants, but no jobs.
    let mut dead = count_by_tenant(&reader, &args.topic, args.group.as_deref(), DEAD_LETTERS_MAX).await.ok();
    let (mut tenants, mut has_more, mut paused) = (Vec::new(), false, None);
    let mut keep_longest = |more: Vec<Reply>| {
        tenants.extend(more);
        tenants.sort_by_cached_key(|tenant| Reverse(jobs_of(tenant)));
        has_more |= tenants.len() > args.count as usize;
        tenants.truncate(args.count as usize);
    };
    while let Some(page) = pages.next(TOPICS_COUNT_MAX as usize).await? {
        paused = paused.or(page.iter().find(|tenant| bytes_in(tenant, "held_by") == b"pause").cloned());
        keep_longest(page.into_iter().map(|tenant| with_dead_letters(tenant, dead.as_mut())).collect());
    }
    keep_longest(dead.iter().flat_map(|dead| unlisted(dead, args.pattern.as_deref())).collect());
    let counted_dead = dead.as_ref().filter(|dead| dead.has_more).map(|dead| dead.examined);
    if screen.is_json() {
        let tenants: Vec<_> = tenants.iter().map(json).collect();
        screen.value(&json!({ "tenants": tenants, "more": has_more, "more_dead": counted_dead.is_some() }));
        return Ok(());
    }
    let names =
        ["tenant", "ready", "delayed", "leased", "dead", "age", "rate", "maxleased", "maxlen", "held by"];
    screen.table(&Vec::from_iter([heading(&names)].into_iter().chain(tenants.iter().map(row))));
    if let Some(name) = name.filter(|_| groups.len() > 1 && args.group.is_none()) {
        screen
            .note(&format!("these are the jobs in the group {}; --group names another", cells::name(&name)));
    }
    if group.is_some_and(|group| number_in(group, "paused") > Some(0)) {
        screen.note("the whole group is paused");
    }
    if has_more {
        screen.note("the list is not complete; give a pattern, or a higher --count");
    }
    if let Some(counted) = counted_dead {
        screen.note(&format!("only the oldest {counted} dead letters are counted"));
    }
    if let Some(tenant) = tenants.iter().find(|tenant| number_in(tenant, "dead") > Some(0)) {
        let flags = [("state", &b"dead"[..]), ("tenant", bytes_in(tenant, "tenant"))];
        hints.suggest("to see why jobs were dead-lettered", "job list", &[&args.topic], &flags);
    }
    if let Some(paused) = &paused {
        hints.suggest("to resume", "queue resume", &[&args.topic], &[("tenant", bytes_in(paused, "tenant"))]);
    }
    if tenants.is_empty() {
        unknown_topic(client, &args.topic).await.inspect(|text| screen.note(text));
    }
    Ok(())
}

/// Moves the count of a tenant from `dead` to its row.
fn with_dead_letters(mut tenant: Reply, dead: Option<&mut DeadLetterCounts>) -> Reply {
    let count = dead.map(|dead| dead.tenants.remove(bytes_in(&tenant, "tenant")).unwrap_or(0));
    if let Reply::Map(fields) = &mut tenant {
        fields.push((Reply::text("dead"), count.map_or(Reply::Nil, Reply::int)));
    }
    tenant
}

/// Rows for the tenants that QTENANTS lacks, because they have only dead letters.
fn unlisted(dead: &DeadLetterCounts, pattern: Option<&[u8]>) -> Vec<Reply> {
    let mut rows = Vec::new();
    for (name, count) in &dead.tenants {
        let mut work = MATCH_WORK;
        if pattern.is_none_or(|pattern| matches_pattern(pattern, name, &mut work)) {
            let mut fields = vec![("tenant", Reply::Bulk(name.clone())), ("dead", Reply::int(*count))];
            fields.extend(["ready", "delayed", "leased", "age"].map(|name| (name, Reply::Int(0))));
            fields.extend(["rate", "maxleased", "maxlen", "held_by"].map(|name| (name, Reply::Nil)));
            rows.push(Reply::Map(
                fields.into_iter().map(|(name, value)| (Reply::text(name), value)).collect(),
            ));
        }
    }
    rows
}

fn jobs_of(tenant: &Reply) -> u64 {
    ["ready", "delayed", "leased", "dead"].iter().filter_map(|state| number_in(tenant, state)).sum()
}

fn exact_time(ms: u64) -> String {
    let units = [(3_600_000, "h"), (60_000, "m"), (1000, "s")];
    let (size, unit) = units.into_iter().find(|(size, _)| ms.is_multiple_of(*size)).unwrap_or((1, "ms"));
    format!("{}{unit}", ms / size)
}

fn row(tenant: &Reply) -> Vec<String> {
    let [ready, delayed, leased, dead, max_leased, max_len] =
        ["ready", "delayed", "leased", "dead", "maxleased", "maxlen"]
            .map(|name| cells::number(number_in(tenant, name)));
    let age = cells::duration(number_in(tenant, "age").filter(|_| number_in(tenant, "ready") > Some(0)));
    let rate = match items(field(tenant, "rate")) {
        [count, ms] => format!("{}/{}", cells::number(number(count)), exact_time(number(ms).unwrap_or(0))),
        _ => "-".to_owned(),
    };
    let [name, hold] = ["tenant", "held_by"].map(|name| cells::name_in(tenant, name));
    vec![name, ready, delayed, leased, dead, age, rate, max_leased, max_len, hold]
}
