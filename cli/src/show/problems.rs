//! `quorate show problems`: the list of the status page, with the cause first.

use std::process::ExitCode;

use bytes::Bytes;
use quorate_client::reply::Reply;
use quorate_client::{Client, Error};
use quorate_inspection::problems::{
    ClusterState, Facts, Findings, Kind, LATE_MS, LateSchedule, Place, Problem, Text,
};
use quorate_inspection::{Scope, Topics, Workers};
use quorate_protocol::limits::MATCH_WORK;
use quorate_protocol::pattern::matches_pattern;
use serde_json::{Value, json};

use super::node_state;
use super::schedules::Finder;
use crate::cells;
use crate::connection::Cluster;
use crate::error::CliError;
use crate::fields::{bytes_in, number_in};
use crate::hints::Hints;
use crate::output::json;
use crate::timed_reader::{LISTS_TIME_MAX, TimedReader};

/// The topic of a schedule has its next tick, and perhaps that of an earlier rule.
const TICKS_MAX: u64 = 2;
/// The search for a lock that is held long begins with this many holders of each shard.
const LOCKS_MAX: usize = 200;

pub(super) async fn show(
    cluster: &mut Cluster,
    hints: &Hints<'_>,
    pattern: &[u8],
) -> Result<ExitCode, CliError> {
    let state = node_state::read(cluster).await?;
    let leaders = state.leaders();
    // A client needs the first shard for its session.
    let findings = if leaders.first() == Some(&false) {
        state.check_alone()
    } else {
        match cluster.client().await {
            Ok(client) => check(&client, &state, pattern, leaders).await,
            // The node had not yet noticed that the shard has lost its majority.
            Err(Error::Unreachable(_) | Error::Timeout) => node_state::read(cluster).await?.check_alone(),
            Err(error) => return Err(error.into()),
        }
    };
    let screen = hints.screen;
    if screen.is_json() {
        let problems = Vec::from_iter(findings.problems.iter().map(describe));
        screen.value(&json!({ "problems": problems, "limits": findings.limits }));
        return Ok(ExitCode::SUCCESS);
    }
    for (number, problem) in (1..).zip(&findings.problems) {
        screen.line(&format!("{number}. {}", plain(&problem.text)));
        let advice = plain(&problem.advice);
        if !advice.is_empty() {
            screen.line(&format!("   {advice}"));
        }
    }
    if findings.problems.is_empty() {
        let rest = if findings.limits.is_empty() { "" } else { ", but not everything was checked" };
        screen.line(&format!("no problems found{rest}"));
    }
    for limit in &findings.limits {
        screen.note(&cells::text(limit.as_bytes()));
    }
    if let Some(first) = findings.problems.first() {
        suggest(hints, first);
        if pattern != b"*" && first.kind == Kind::LateJobs {
            hints.suggest("to look for a cause in other topics", "show problems", &[], &[]);
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn check(client: &Client, cluster: &ClusterState, pattern: &[u8], leaders: Vec<bool>) -> Findings {
    let reader = TimedReader::new(client, LISTS_TIME_MAX).with_leaders(&leaders);
    // The cause of a topic's trouble may be a lock or a worker that does not match.
    let all = Scope::find(&reader, b"*", leaders.clone()).await;
    let scope = if pattern == b"*" { all.clone() } else { Scope::find(&reader, pattern, leaders).await };
    let mut topics = scope.topics(&reader).await;
    let (mut workers, mut lock_waits) = (Workers::read(&reader, &all).await, all.lock_waits(&reader).await);
    if pattern != b"*" && workers.has_more {
        workers = Workers::read(&reader, &scope).await;
    }
    if pattern != b"*" && lock_waits.has_more {
        lock_waits = scope.lock_waits(&reader).await;
    }
    let locks = &all.first_rows(&reader, b"LOCKS", "name", LOCKS_MAX).await;
    let late_schedules = take_schedules(client, &mut topics).await;
    let (topics, workers, lock_waits, late_schedules) = (&topics, &workers, &lock_waits, &late_schedules[..]);
    let facts = Facts { cluster, topics, workers, locks, lock_waits, late_schedules, may_show_reasons: true };
    let mut findings = facts.check(&reader).await;
    findings.problems.retain(|problem| problem.kind != Kind::StuckLock || has_match(problem, pattern));
    findings
}

/// Returns true if one of the topics or other names in a problem matches.
fn has_match(problem: &Problem, pattern: &[u8]) -> bool {
    let names = problem.text.parts.iter().filter(|part| part.is_name).map(|part| &part.text);
    names.chain(&problem.topics).any(|name| matches_pattern(pattern, name, &mut { MATCH_WORK }))
}

/// Removes the topics of schedules, and returns the late ones.
async fn take_schedules(client: &Client, topics: &mut Topics) -> Vec<LateSchedule> {
    let (mut finder, mut late) = (Finder::new(client), Vec::new());
    for row in std::mem::take(&mut topics.list.rows) {
        let may_be_ticks =
            number_in(&row, "messages") <= Some(TICKS_MAX) && number_in(&row, "is_dlq") == Some(0);
        match if may_be_ticks { finder.find(bytes_in(&row, "topic")).await } else { None } {
            Some(schedule) if schedule.overdue_ms >= LATE_MS => {
                late.push(LateSchedule { name: schedule.name, topic: schedule.topic });
            }
            Some(_) => {}
            None => topics.list.rows.push(row),
        }
    }
    late
}

fn plain(text: &Text) -> String {
    let parts = text.parts.iter();
    parts.map(|part| if part.is_name { cells::quoted(&part.text) } else { cells::text(&part.text) }).collect()
}

/// The job that a problem names first.
fn first_job(problem: &Problem) -> Option<(&Bytes, u64)> {
    problem.text.parts.iter().find_map(|part| match &part.place {
        Some(Place::Job(topic, id)) => Some((topic, *id)),
        _ => None,
    })
}

/// The state of the jobs that a problem names first.
fn first_state(problem: &Problem) -> &'static str {
    let state = problem.text.parts.iter().find_map(|part| match part.place {
        Some(Place::Jobs { state, .. }) => Some(state),
        _ => None,
    });
    state.unwrap_or("ready")
}

fn describe(problem: &Problem) -> Value {
    let name = |name: &Bytes| json(&Reply::Bulk(name.clone()));
    json!({
        "kind": problem.kind.name(),
        "text": plain(&problem.text),
        "advice": plain(&problem.advice),
        "topics": Vec::from_iter(problem.topics.iter().map(name)),
        "job": first_job(problem).map(|(topic, id)| json!({ "topic": name(topic), "id": id })),
    })
}

fn suggest(hints: &Hints<'_>, problem: &Problem) {
    if let Some((topic, id)) = first_job(problem) {
        hints.suggest("to see the job", "job show", &[topic, id.to_string().as_bytes()], &[]);
    }
    let topic = Vec::from_iter(problem.topics.first().map(|topic| &topic[..]));
    if problem.advises_pause {
        hints.suggest("to pause the topic", "queue pause", &topic, &[]);
    }
    match problem.kind {
        Kind::Crashes => {}
        Kind::Failures | Kind::UnreadMessages | Kind::DeadLetters => {
            hints.suggest(
                "to see the reasons",
                "job list",
                &topic,
                &[("state", first_state(problem).as_bytes())],
            );
        }
        Kind::StuckLock => hints.suggest("to see holders and waiters", "show locks", &[], &[]),
        Kind::BlockedWorkers | Kind::FullWorkers | Kind::NoWorker | Kind::LateJobs | Kind::LateSchedule => {
            hints.suggest("to see the workers", "show workers", &[], &[]);
        }
        Kind::RefusedWrites | Kind::FullHistory | Kind::ClosedClients | Kind::Capacity => {
            hints.suggest("to see what uses the room", "show usage", &[], &[]);
        }
        Kind::RefusedClients
        | Kind::NoLeader
        | Kind::DamagedReplica
        | Kind::WaitingReplica
        | Kind::ImpairedNode
        | Kind::CatchUp => {
            hints.suggest("to see all nodes", "status", &[], &[]);
        }
    }
}
