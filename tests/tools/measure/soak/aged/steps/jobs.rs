//! Searches and drains the backlogs, whose pages are not in memory.

use std::collections::BTreeSet;
use std::process::Command;

use quorate_harness::{main_thread_read_bytes, run};

use crate::soak::aged::aging::take_inventory;
use crate::soak::aged::backlog::{MAILS, ORDERS, number_of, topic};
use crate::soak::aged::mix::{DEAD_LETTERS, FINISHED, TENANTS};
use crate::soak::aged::operator::Operator;
use crate::soak::aged::plan::{FOUNDERS, MIB};
use crate::soak::aged::rules::{LOOP_READ_BYTES_MAX, Rule};
use crate::soak::aged::session::words;

/// No body has this text, so a search reads them all.
const ABSENT_TEXT: &str = "#absent#";

pub(super) fn search(operator: &mut Operator<'_>) -> Result<(), String> {
    let shards = operator.plan.shards;
    let searches = [("PEEK", ORDERS), ("PEEK", TENANTS), ("PEEK", DEAD_LETTERS), ("QHISTORY", FINISHED)];
    for (command, name) in searches {
        beside_the_loop(operator, &format!("{command} {name}"), |operator| {
            (0..shards).try_for_each(|shard| read_pages(operator, command, &topic(name, shard, shards)))
        })?;
    }
    beside_the_loop(operator, "quorate job find", |operator| {
        let mut find = Command::new(&operator.plan.cli);
        find.env_remove("QUORATE_SERVER").args(["--server", &operator.soak.cluster.address(1).to_string()]);
        let found = run(find.args(["job", "find", "--contains", ABSENT_TEXT, "--timeout", "3s"]), "");
        if found.code == Some(0) || found.err.contains("the time of the search is over") {
            Ok(())
        } else {
            Err(format!("quorate job find has failed: {}", found.err))
        }
    })
}

fn read_pages(operator: &mut Operator<'_>, command: &str, topic: &str) -> Result<(), String> {
    let mut session = operator.session();
    let mut cursor = "0".to_owned();
    loop {
        let page = operator
            .insist(|| session.ask(words![command, topic, "CURSOR", cursor, "CONTAINS", ABSENT_TEXT]))?;
        match page.elements() {
            [next, found] if found.elements().is_empty() => cursor = next.text(),
            _ => return Err(format!("{command} {topic} has returned {page}")),
        }
        if cursor == "0" {
            return Ok(());
        }
    }
}

/// Each read of the loop delays the writes. So a whole search has the limit of one turn.
fn beside_the_loop<'a>(
    operator: &mut Operator<'a>,
    name: &str,
    search: impl FnOnce(&mut Operator<'a>) -> Result<(), String>,
) -> Result<(), String> {
    operator.machines.drop_page_caches();
    let pids = FOUNDERS.map(|node| operator.soak.cluster.pid(node));
    let read_bytes = || pids.iter().filter_map(|pid| main_thread_read_bytes(*pid)).sum::<u64>();
    let before = read_bytes();
    let result = search(operator);
    let bytes = read_bytes().saturating_sub(before);
    if bytes > LOOP_READ_BYTES_MAX {
        operator.findings.add(Rule::Turn, &format!("the loops have read {} MiB for {name}", bytes / MIB));
    }
    result
}

/// The orders go first, while they are far apart. They have a history, so each replica reads them.
pub(super) fn drain(operator: &mut Operator<'_>) -> Result<(), String> {
    let shards = operator.plan.shards;
    for (name, count) in [(ORDERS, 500), (MAILS, 16)] {
        (0..shards).try_for_each(|shard| drain_topic(operator, &topic(name, shard, shards), count))?;
    }
    take_inventory(operator)
}

fn drain_topic(operator: &mut Operator<'_>, topic: &str, count: usize) -> Result<(), String> {
    let mut session = operator.session();
    let expected = operator.insist(|| session.count(topic, "messages"))?;
    let mut intact = BTreeSet::new();
    loop {
        let fetched = operator.insist(|| {
            let jobs = session.fetch(topic, count)?;
            intact.extend(jobs.iter().filter_map(|(_, body)| number_of(body)));
            session.acknowledge(topic, &jobs)?;
            Ok(jobs.len())
        })?;
        if fetched > 0 {
            continue;
        }
        // The jobs of a failed connection return a little later.
        let is_empty = operator.retry(|_| {
            match (session.count(topic, "messages")?, session.ask(words!["PEEK", topic])?) {
                (0, _) => Ok(true),
                (_, ready) if !ready.elements().is_empty() => Ok(false),
                (left, _) => Err(format!("{left} jobs of {topic} are not delivered")),
            }
        })?;
        if is_empty {
            break;
        }
    }
    if intact.len() as u64 != expected {
        let what = format!("{topic} had {expected} jobs, but {} arrived intact", intact.len());
        operator.findings.add(Rule::Data, &what);
    }
    Ok(())
}
