//! `quorate show usage`: what takes the memory and the disk of each node, and the largest topics.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::process::ExitCode;

use quorate_client::reply::Reply;
use quorate_client::{Code, Error, Node};
use serde_json::json;

use crate::cells;
use crate::connection::Cluster;
use crate::error::CliError;
use crate::fields::{bytes_in, field, items, number, number_in};
use crate::node_notes;
use crate::output::{Screen, heading, json};

const RESOURCES: [(&str, &str); 2] = [("memory", "memory_usage"), ("disk", "disk_usage")];

pub(super) async fn show(cluster: &mut Cluster, screen: &Screen) -> Result<ExitCode, CliError> {
    let (_, contacts) = cluster.contacts().await?;
    let members = contacts.into_members().into_iter();
    let tasks: Vec<_> =
        members.map(|(id, contact)| (id, tokio::spawn(async { ask(contact?.node).await }))).collect();
    let mut statuses = BTreeMap::new();
    for (node, task) in tasks {
        match task.await.unwrap_or(Err(Error::Timeout)) {
            Ok(status) if field(&status, "memory_usage").is_some() => drop(statuses.insert(node, status)),
            Ok(_) => screen.note(&format!("node {node} reports no usage; upgrade it")),
            Err(error) => screen.note(&format!("node {node}: {error}")),
        }
    }
    if statuses.values().any(|status| field(status, "topics").is_none()) {
        screen.note("topics are omitted; they need permission to read all names");
    }
    let topics = largest_topics(statuses.values());
    if screen.is_json() {
        let describe = |(node, status): (&u64, &Reply)| {
            let mut row = json!({ "node": node });
            for name in ["memory_usage", "disk_usage", "memory_advice", "disk_advice"] {
                row[name] = json(field(status, name).unwrap_or(&Reply::Nil));
            }
            row
        };
        let (nodes, topics) = (statuses.iter().map(describe), topics.into_iter().map(json));
        screen.value(&json!({ "nodes": Vec::from_iter(nodes), "topics": Vec::from_iter(topics) }));
    } else if !statuses.is_empty() {
        print(screen, &statuses, &topics);
    }
    Ok(if statuses.is_empty() { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// A user with prefixes may not use the option.
async fn ask(mut node: Node) -> Result<Reply, Error> {
    match node.call(["STATUS", "TOPICS"]).await {
        Err(error) if error.code() == Some(Code::NoPerm) => node.call(["STATUS"]).await,
        result => result,
    }
}

fn parts<'a>(row: &'a Reply, name: &str) -> Vec<(&'a [u8], u64)> {
    let Some(Reply::Map(parts)) = field(row, name) else { return Vec::new() };
    let part = |(kind, bytes): &'a (Reply, Reply)| match kind {
        Reply::Bulk(kind) => Some((&kind[..], number(bytes)?)),
        _ => None,
    };
    parts.iter().filter_map(part).collect()
}

fn total(row: &Reply, name: &str) -> u64 {
    parts(row, name).iter().fold(0, |sum, (_, bytes)| sum.saturating_add(*bytes))
}

/// Each topic once, as the node with the most memory for it reports it.
fn largest_topics<'a>(statuses: impl Iterator<Item = &'a Reply>) -> Vec<&'a Reply> {
    let mut rows: Vec<&Reply> = statuses.flat_map(|status| items(field(status, "topics"))).collect();
    rows.sort_by_key(|row| total(row, "memory_usage"));
    let by_name: BTreeMap<&[u8], &Reply> =
        rows.into_iter().map(|row| (bytes_in(row, "topic"), row)).collect();
    let mut topics: Vec<&Reply> = by_name.into_values().collect();
    topics.sort_by_key(|row| Reverse(total(row, "memory_usage")));
    topics
}

fn print(screen: &Screen, statuses: &BTreeMap<u64, Reply>, topics: &[&Reply]) {
    for (title, name) in RESOURCES {
        let mut rows = vec![heading(&[title])];
        rows[0].extend(statuses.keys().flat_map(|node| heading(&[&format!("node {node}")])));
        for (kind, _) in statuses.values().take(1).flat_map(|first| parts(first, name)) {
            let kind = cells::text(kind);
            let sizes =
                statuses.values().map(|status| cells::size(number_in(field(status, name)?, &kind)?).into());
            let sizes = sizes.map(|size: Option<String>| size.unwrap_or_else(|| "-".to_owned()));
            rows.push([kind.clone()].into_iter().chain(sizes).collect());
        }
        let totals = statuses.values().map(|status| cells::size(total(status, name)));
        rows.push(["total".to_owned()].into_iter().chain(totals).collect());
        screen.table(&rows);
        screen.line("");
    }
    let mut rows = vec![heading(&["topic", "memory", "mostly", "disk", "mostly"])];
    for topic in topics {
        let mut row = vec![cells::name_in(topic, "topic")];
        for (_, name) in RESOURCES {
            let largest = parts(topic, name).into_iter().max_by_key(|(_, bytes)| *bytes).unwrap_or_default();
            row.extend([cells::size(total(topic, name)), cells::text(largest.0)]);
        }
        rows.push(row);
    }
    if !topics.is_empty() {
        screen.table(&rows);
    }
    for line in statuses.iter().flat_map(|(node, status)| node_notes::advice(*node, status)) {
        screen.line(&line);
    }
}
