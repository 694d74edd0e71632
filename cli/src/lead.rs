//! `quorate member lead`: chooses the leaders of shards, and shows how they move.

use std::collections::BTreeSet;
use std::process::ExitCode;

use quorate_client::ShardInfo;
use quorate_security::input;
use serde_json::json;

use crate::arguments::LeadArgs;
use crate::connection::{Cluster, View};
use crate::error::{CliError, INTERRUPTED};
use crate::member::POLL_INTERVAL;
use crate::output::Screen;
use crate::presence::{self, Presence};
use crate::slow_moves::SlowMoves;

const MISFIT_CURE: &str = "enlarge that node, or choose other leaders";

pub(crate) async fn run(
    cluster: &mut Cluster,
    screen: &Screen,
    args: &LeadArgs,
) -> Result<ExitCode, CliError> {
    let mut words = vec!["MEMBER".to_owned(), "LEAD".to_owned()];
    match (args.id, zone(args)) {
        (Some(id), _) => words.push(id.to_string()),
        (None, Some(zone)) => words.extend(["ZONE".to_owned(), zone]),
        (None, None) => words.push("AUTO".to_owned()),
    }
    words.extend(args.shard.iter().flat_map(|shard| ["SHARD".to_owned(), shard.to_string()]));
    let reply = cluster.client().await?.call(words).await?;
    if !args.wait {
        screen.reply(&reply);
        SlowMoves::default().predict(cluster, screen, MISFIT_CURE).await;
        return Ok(ExitCode::SUCCESS);
    }
    tokio::select! {
        // The first poll installs the signal handler, which must happen before `watch` prints.
        biased;
        _ = tokio::signal::ctrl_c() => {
            Err(CliError::new(INTERRUPTED, "interrupted, but the leader preference is saved; `quorate status` shows the leaders"))
        }
        () = watch(cluster, screen, args) => Ok(ExitCode::SUCCESS),
    }
}

fn zone(args: &LeadArgs) -> Option<String> {
    args.zone.as_deref().map(|zone| input::trim(zone).to_ascii_lowercase())
}

fn has_moved(view: &View, shard: &ShardInfo, args: &LeadArgs) -> bool {
    let (placement, zone) = (&view.placement, zone(args));
    let knows_choice = placement.chosen_leaders.get(&shard.shard) == args.id.as_ref()
        && (args.shard.is_some() || placement.leader_zone == zone);
    let is_wanted = |leader: u64| match (args.id, &zone) {
        (Some(id), _) => leader == id,
        (None, Some(zone)) => placement.zones.get(&leader) == Some(zone),
        (None, None) => shard.target.first() == Some(&leader),
    };
    knows_choice && shard.leader.is_some_and(is_wanted)
}

async fn watch(cluster: &mut Cluster, screen: &Screen, args: &LeadArgs) {
    let (mut last_line, mut moved, mut of) = (String::new(), 0, 0);
    // After an error, the given addresses remain.
    let _ = cluster.learn_addresses().await;
    let mut slow_moves = SlowMoves::predicting(MISFIT_CURE.to_owned());
    loop {
        let text = match cluster.view(None).await {
            Ok(view) => {
                let shards = view.shards.iter().filter(|shard| args.shard.is_none_or(|id| id == shard.shard));
                (of, moved) = (
                    shards.clone().count(),
                    shards.clone().filter(|shard| has_moved(&view, shard, args)).count(),
                );
                let leaders: BTreeSet<u64> = shards.filter_map(|shard| shard.leader).collect();
                if moved == of && !presence::confirm(cluster, &leaders, Presence::is_up).await {
                    moved = of.saturating_sub(1);
                }
                format!("{moved} of {of} leaders are in place")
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
