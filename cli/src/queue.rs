//! `quorate queue`: pauses and resumes the deliveries of a topic, and forgets its old names.

use std::process::ExitCode;

use bytes::Bytes;
use quorate_client::reply::Reply;
use quorate_client::{Client, Error};
use serde_json::json;

use crate::cells;
use crate::confirmation::confirm;
use crate::connection::Cluster;
use crate::error::CliError;
use crate::fields::{field, items, number, number_in};
use crate::hints::Hints;
use crate::job_arguments::{Deliveries, OldNames, QueueVerb};
use crate::output::{Screen, json};
use crate::pages::unknown_topic;
use crate::tenants;

pub(crate) async fn run(
    cluster: &mut Cluster,
    screen: &Screen,
    hints: &Hints<'_>,
    verb: QueueVerb,
) -> Result<ExitCode, CliError> {
    let client = cluster.client().await?;
    match verb {
        QueueVerb::Pause(args) => set_pause(&client, screen, hints, &args, true).await?,
        QueueVerb::Resume(args) => set_pause(&client, screen, hints, &args, false).await?,
        QueueVerb::Forget(args) => forget(&client, screen, &args).await?,
        QueueVerb::Tenants(args) => tenants::run(&client, screen, hints, &args).await?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn forget(client: &Client, screen: &Screen, args: &OldNames) -> Result<(), CliError> {
    let topic = cells::name(&args.topic);
    if !args.yes {
        let age = cells::duration(Some(args.older));
        let change = format!("forget the names and IDs of {topic} that are older than {age}");
        confirm("a repeated request with a forgotten name or ID runs again", &change)?;
    }
    let unknown = unknown_topic(client, &args.topic).await;
    let words = ["QFORGET".into(), args.topic.clone(), "OLDER".into(), args.older.to_string().into()];
    let reply = client.call::<Bytes>(words).await?;
    let count = number(&reply).ok_or_else(|| Error::Unexpected(Box::new(reply)))?;
    if screen.is_json() {
        screen.value(&json!({ "forgotten": count }));
        return Ok(());
    }
    screen.line(&format!("forgot {count} of the names and IDs of {topic}"));
    if let Some(text) = unknown.filter(|_| count == 0) {
        screen.note(&text);
    }
    Ok(())
}

async fn set_pause(
    client: &Client,
    screen: &Screen,
    hints: &Hints<'_>,
    Deliveries { topic, group, tenant }: &Deliveries,
    is_pause: bool,
) -> Result<(), Error> {
    let unknown = unknown_topic(client, topic).await;
    let tenants_before = count_in_info(client, topic, "tenants").await;
    let part =
        group.as_deref().map(|name| ("group", name)).or(tenant.as_deref().map(|name| ("tenant", name)));
    let option =
        part.iter().flat_map(|(kind, name)| [kind.to_uppercase().into(), Bytes::copy_from_slice(name)]);
    let command = if is_pause { "QPAUSE" } else { "QRESUME" };
    client.call([command.into(), topic.clone()].into_iter().chain(option)).await?;
    if screen.is_json() {
        let [topic, group, name] = [&Some(topic.clone()), group, tenant]
            .map(|name| json(&name.clone().map_or(Reply::Nil, Reply::Bulk)));
        let mut result = json!({ "topic": topic, "group": group, "paused": is_pause });
        if tenant.is_some() {
            result["tenant"] = name;
        }
        screen.value(&result);
        return Ok(());
    }
    let of = part.map(|(kind, name)| format!("{kind} {} of ", cells::name(name))).unwrap_or_default();
    let info = client.call(["QINFO".into(), topic.clone()]).await.unwrap_or(Reply::Nil);
    let all = if group.is_none() && items(field(&info, "groups")).len() > 1 { " in all groups" } else { "" };
    screen.line(&format!("{} {of}{}{all}", if is_pause { "paused" } else { "resumed" }, cells::name(topic)));
    if let Some(text) = unknown {
        screen.note(&text);
    } else if tenant.is_some() && number_in(&info, "tenants") > tenants_before {
        screen.note("this tenant has no jobs or limits; check its name");
    }
    if is_pause {
        hints.suggest("to resume", "queue resume", &[topic], part.as_slice());
        return Ok(());
    }
    if tenant.is_none() && field(&info, "paused_tenants").is_some() {
        hints.suggest("some tenants stay paused", "queue tenants", &[topic], &[]);
    }
    if tenant.is_some() && items(field(&info, "groups")).iter().any(|it| number_in(it, "paused") > Some(0)) {
        hints.suggest("the topic stays paused", "queue resume", &[topic], &[]);
    }
    Ok(())
}

async fn count_in_info(client: &Client, topic: &Bytes, name: &str) -> Option<u64> {
    number_in(&client.call(["QINFO".into(), topic.clone()]).await.ok()?, name)
}
