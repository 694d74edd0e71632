//! `quorate member spread`: spreads the shards evenly, and shows the plan and the progress.

use std::collections::BTreeSet;
use std::process::ExitCode;

use quorate_client::ShardInfo;
use serde_json::json;

use crate::arguments::SpreadArgs;
use crate::connection::{Cluster, View};
use crate::error::{CliError, INTERRUPTED, REFUSED};
use crate::learner::view_of_voters;
use crate::member::POLL_INTERVAL;
use crate::obstacles::{self, Obstacles};
use crate::output::{Screen, heading};
use crate::placement::is_same_set;
use crate::presence::{self, Presence};
use crate::slow_moves::SlowMoves;
use crate::survey::Survey;

const MISFIT_CURE: &str = "enlarge that node, or delete data";

pub(crate) async fn run(
    cluster: &mut Cluster,
    screen: &Screen,
    args: &SpreadArgs,
) -> Result<ExitCode, CliError> {
    cluster.learn_addresses().await?;
    let (view, survey) = view_of_voters(cluster).await?;
    let obstacles = Obstacles::of_spread(&view, &survey);
    if !args.dry_run {
        check_fit(&view, &obstacles)?;
        cluster.client().await?.call(["MEMBER", "SPREAD"]).await?;
    }
    show_plan(screen, &view, &warnings(&obstacles));
    if !args.wait {
        if !screen.is_json() {
            screen.note(if args.dry_run {
                "this was a dry run; nothing has changed"
            } else {
                "the cluster keeps its shards balanced from now on; `quorate status` shows the progress"
            });
        }
        return Ok(ExitCode::SUCCESS);
    }
    tokio::select! {
        // The first poll installs the signal handler, which must happen before `watch` prints.
        biased;
        _ = tokio::signal::ctrl_c() => {
            Err(CliError::new(INTERRUPTED, "interrupted, but the change continues; `quorate status` shows the progress"))
        }
        () = watch(cluster, screen, &view) => Ok(ExitCode::SUCCESS),
    }
}

/// A spread cannot be undone. If the moves have begun already, a repeated command changes nothing,
/// and may wait for them.
fn check_fit(view: &View, obstacles: &Obstacles) -> Result<(), CliError> {
    let targets = obstacles::targets(view);
    let gets_new_move = |node: &u64| {
        let is_target = |shard: &u64| targets.get(shard).is_some_and(|nodes| nodes.contains(node));
        view.placement.spread_targets.iter().any(|(shard, nodes)| nodes.contains(node) && !is_target(shard))
    };
    let misfits = obstacles.fit.misfits.iter().filter(|(node, _)| gets_new_move(node));
    let texts: Vec<&str> = misfits.map(|(_, text)| text.as_str()).collect();
    if texts.is_empty() {
        return Ok(());
    }
    Err(CliError::new(REFUSED, format!("{}; {MISFIT_CURE}; nothing has changed", texts.join("; "))))
}

fn warnings(obstacles: &Obstacles) -> Vec<String> {
    let mut lines = obstacles.misfits(MISFIT_CURE);
    lines.extend(obstacles.absences.iter().cloned());
    lines.extend(obstacles.fit.unchecked.iter().map(|node| {
        format!("cannot tell whether node {node} has room for its new shards; check its free memory and disk space")
    }));
    lines
}

/// For `quorate status`: takes the advice to spread the shards out of the view if a move would
/// wait, and returns a line that says why.
pub(crate) fn withhold_advice(view: &mut View, survey: &Survey) -> Option<String> {
    view.placement.spread_advice.as_ref()?;
    let obstacles = Obstacles::of_spread(view, survey);
    let why = obstacles.misfits(MISFIT_CURE).into_iter().chain(obstacles.absences).next()?;
    view.placement.spread_advice = None;
    Some(format!("the shards are placed unevenly, but do not spread them yet: {why}"))
}

fn planned<'a>(view: &'a View, shard: &ShardInfo) -> &'a [u64] {
    view.placement.spread_targets.get(&shard.shard).map_or(&[], Vec::as_slice)
}

fn is_in_place(view: &View, shard: &ShardInfo) -> bool {
    let nodes = planned(view, shard);
    is_same_set(nodes, &shard.replicas) && shard.leader.is_some_and(|leader| nodes.first() == Some(&leader))
}

fn show_plan(screen: &Screen, view: &View, warnings: &[String]) {
    let without =
        |all: &[u64], others: &[u64]| Vec::from_iter(all.iter().copied().filter(|id| !others.contains(id)));
    let cell = |nodes: &[u64]| match nodes {
        [] => "-".to_owned(),
        _ => Vec::from_iter(nodes.iter().map(u64::to_string)).join(","),
    };
    let mut rows = vec![heading(&["shard", "from", "to", "leader"])];
    let mut moves = Vec::new();
    for shard in view.shards.iter().filter(|shard| !is_in_place(view, shard)) {
        let nodes = planned(view, shard);
        let from = without(&shard.replicas, nodes);
        let to = without(nodes, &shard.replicas);
        rows.push(vec![shard.shard.to_string(), cell(&from), cell(&to), nodes[0].to_string()]);
        moves.push(json!({ "shard": shard.shard, "from": from, "to": to, "leader": nodes[0] }));
    }
    if screen.is_json() {
        screen.line(&json!({ "moves": moves, "warnings": warnings }).to_string());
        return;
    }
    if moves.is_empty() {
        screen.line("no shard needs to move");
    } else {
        screen.table(&rows);
    }
    warnings.iter().for_each(|line| screen.note(line));
}

/// Returns the leaders, and the nodes that have gained a replica since `before`.
fn needed_nodes(before: &View, view: &View) -> BTreeSet<u64> {
    let mut nodes: BTreeSet<u64> = view.shards.iter().filter_map(|shard| shard.leader).collect();
    for (old, new) in before.shards.iter().zip(&view.shards) {
        nodes.extend(new.replicas.iter().filter(|node| !old.replicas.contains(node)));
    }
    nodes
}

async fn watch(cluster: &mut Cluster, screen: &Screen, before: &View) {
    let mut slow_moves = SlowMoves::default();
    let mut last_line = String::new();
    let mut moved = 0;
    let mut of = 0;
    loop {
        let text = match view_of_voters(cluster).await {
            Ok((view, _)) => {
                of = view.shards.len();
                moved = view.shards.iter().filter(|shard| is_in_place(&view, shard)).count();
                if moved == of
                    && !presence::confirm(cluster, &needed_nodes(before, &view), Presence::is_up).await
                {
                    moved = of.saturating_sub(1);
                }
                format!("{moved} of {of} shards are in place")
            }
            Err(error) => format!("waiting for a node that replies ({error})"),
        };
        let is_done = of > 0 && moved == of;
        let line = if screen.is_json() {
            json!({ "moved": moved, "of": of, "done": is_done }).to_string()
        } else {
            text
        };
        if line != last_line {
            screen.line(&line);
            last_line = line;
        }
        if is_done {
            return;
        }
        slow_moves.explain(cluster, screen).await;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
