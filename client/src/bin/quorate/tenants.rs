//! `quorate queue tenants`: the tenants of a topic, by name.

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
    let mut pages = Pages::new(client, "QTENANTS", &args.topic)
        .option("GROUP", args.group.as_deref())
        .option("MATCH", args.pattern.as_deref());
    let (mut tenants, count) = (Vec::new(), args.count as usize);
    while let Some(page) =
        pages.next(count.saturating_sub(tenants.len()).min(TOPICS_COUNT_MAX as usize)).await?
    {
        tenants.extend(page);
    }
    if screen.is_json() {
        let tenants: Vec<_> = tenants.iter().map(json).collect();
        screen.value(&json!({ "tenants": tenants, "more": pages.cursor.is_some() }));
        return Ok(());
    }
    let names = ["tenant", "ready", "delayed", "leased", "age", "rate", "maxleased", "maxlen", "held by"];
    screen.table(&Vec::from_iter([heading(&names)].into_iter().chain(tenants.iter().map(row))));
    if pages.cursor.is_some() {
        screen.note("the list is not complete; give a pattern, or a higher --count");
    }
    if let Some(paused) = tenants.iter().find(|tenant| bytes_in(tenant, "held_by") == b"pause") {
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

fn row(tenant: &Reply) -> Vec<String> {
    let [ready, delayed, leased, max_leased, max_len] = ["ready", "delayed", "leased", "maxleased", "maxlen"]
        .map(|name| cells::number(number_in(tenant, name)));
    let age = cells::duration(number_in(tenant, "age").filter(|_| number_in(tenant, "ready") > Some(0)));
    let rate = match items(field(tenant, "rate")) {
        [count, ms] => format!("{}/{}ms", cells::number(number(count)), cells::number(number(ms))),
        _ => "-".to_owned(),
    };
    let [name, hold] = ["tenant", "held_by"].map(|name| cells::name_in(tenant, name));
    vec![name, ready, delayed, leased, age, rate, max_leased, max_len, hold]
}
