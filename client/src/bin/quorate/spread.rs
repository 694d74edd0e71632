//! `quorate member spread`: spreads the shards evenly, and shows the plan and the progress.

use std::process::ExitCode;

use quorate_client::ShardInfo;
use serde_json::json;

use crate::arguments::SpreadArgs;
use crate::connection::{Cluster, View};
use crate::error::{CliError, INTERRUPTED, REFUSED};
use crate::learner::view_of_voters;
use crate::member::POLL_INTERVAL;
use crate::output::{Screen, heading};
use crate::slow_moves::SlowMoves;
use crate::status::is_same_set;

pub(crate) async fn run(
    cluster: &mut Cluster,
    screen: &Screen,
    args: &SpreadArgs,
) -> Result<ExitCode, CliError> {
    cluster.learn_addresses().await?;
    let view = view_of_voters(cluster).await?;
    if view.shards.iter().any(|shard| planned(&view, shard).is_empty()) {
        return Err(CliError::new(REFUSED, "this command needs feature level 7; upgrade all nodes first"));
    }
    if !args.dry_run {
        cluster.client().await?.call(["MEMBER", "SPREAD"]).await?;
    }
    show_plan(screen, &view);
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
        () = watch(cluster, screen) => Ok(ExitCode::SUCCESS),
    }
}

fn planned<'a>(view: &'a View, shard: &ShardInfo) -> &'a [u64] {
    view.placement.spread_targets.get(&shard.shard).map_or(&[], Vec::as_slice)
}

fn is_in_place(view: &View, shard: &ShardInfo) -> bool {
    let nodes = planned(view, shard);
    is_same_set(nodes, &shard.replicas) && shard.leader.is_some_and(|leader| nodes.first() == Some(&leader))
}

fn show_plan(screen: &Screen, view: &View) {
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
        screen.line(&json!({ "moves": moves }).to_string());
    } else if moves.is_empty() {
        screen.line("no shard needs to move");
    } else {
        screen.table(&rows);
    }
}

async fn watch(cluster: &mut Cluster, screen: &Screen) {
    let mut slow_moves = SlowMoves::default();
    let mut last_line = String::new();
    let mut moved = 0;
    let mut of = 0;
    loop {
        let text = match view_of_voters(cluster).await {
            Ok(view) => {
                of = view.shards.len();
                moved = view.shards.iter().filter(|shard| is_in_place(&view, shard)).count();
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
