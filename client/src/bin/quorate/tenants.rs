//! `quorate queue tenants`: the tenants of a topic that have the most jobs.

use std::cmp::Reverse;

use bytes::Bytes;
use quorate_client::reply::Reply;
use quorate_client::{Client, Error};
use quorate_protocol::limits::TOPICS_COUNT_MAX;
use serde_json::json;

use crate::cells;
use crate::fields::{bytes_in, field, items, number, number_in};
use crate::hints::Hints;
use crate::job_arguments::TenantList;
use crate::output::{Screen, heading, json};
use crate::pages::{Pages, unknown_topic};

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
    let (mut tenants, mut has_more, mut paused) = (Vec::new(), false, None);
    while let Some(page) = pages.next(TOPICS_COUNT_MAX as usize).await? {
        paused = paused.or(page.iter().find(|tenant| bytes_in(tenant, "held_by") == b"pause").cloned());
        tenants.extend(page);
        tenants.sort_by_cached_key(|tenant| Reverse(jobs_of(tenant)));
        has_more |= tenants.len() > args.count as usize;
        tenants.truncate(args.count as usize);
    }
    if screen.is_json() {
        let tenants: Vec<_> = tenants.iter().map(json).collect();
        screen.value(&json!({ "tenants": tenants, "more": has_more }));
        return Ok(());
    }
    let names = ["tenant", "ready", "delayed", "leased", "age", "rate", "maxleased", "maxlen", "held by"];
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
    if let Some(paused) = &paused {
        hints.suggest(
            "to end the pause",
            "queue resume",
            &[&args.topic],
            &[("tenant", bytes_in(paused, "tenant"))],
        );
    }
    if tenants.is_empty() {
        unknown_topic(client, &args.topic).await.inspect(|text| screen.note(text));
    }
    Ok(())
}

fn jobs_of(tenant: &Reply) -> u64 {
    ["ready", "delayed", "leased"].iter().filter_map(|state| number_in(tenant, state)).sum()
}

fn exact_time(ms: u64) -> String {
    let units = [(3_600_000, "h"), (60_000, "m"), (1000, "s")];
    let (size, unit) = units.into_iter().find(|(size, _)| ms.is_multiple_of(*size)).unwrap_or((1, "ms"));
    format!("{}{unit}", ms / size)
}

fn row(tenant: &Reply) -> Vec<String> {
    let [ready, delayed, leased, max_leased, max_len] = ["ready", "delayed", "leased", "maxleased", "maxlen"]
        .map(|name| cells::number(number_in(tenant, name)));
    let age = cells::duration(number_in(tenant, "age").filter(|_| number_in(tenant, "ready") > Some(0)));
    let rate = match items(field(tenant, "rate")) {
        [count, ms] => format!("{}/{}", cells::number(number(count)), exact_time(number(ms).unwrap_or(0))),
        _ => "-".to_owned(),
    };
    let [name, hold] = ["tenant", "held_by"].map(|name| cells::name_in(tenant, name));
    vec![name, ready, delayed, leased, age, rate, max_leased, max_len, hold]
}
