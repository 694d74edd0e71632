//! `quorate show`: lists the problems, queues, workers, locks or usage, as text or as JSON.
//!
//! Invariant: the commands of the `--monitor` user are enough. No message is read, and no value
//! except the rule of a schedule. Problems name the reasons of failures if the user may read them.

mod locks;
mod node_state;
mod problems;
mod queues;
mod requests;
mod schedules;
mod usage;
mod workers;

use std::process::ExitCode;

use quorate_client::Error;
use quorate_protocol::rights::offered_patterns;

use crate::arguments::ShowVerb;
use crate::connection::Cluster;
use crate::error::CliError;
use crate::hints::Hints;
use crate::output::Screen;
use requests::Selection;

pub(crate) async fn run(
    cluster: &mut Cluster,
    screen: &Screen,
    hints: &Hints<'_>,
    verb: ShowVerb,
) -> Result<ExitCode, CliError> {
    let args = match &verb {
        ShowVerb::Usage => return usage::show(cluster, screen).await,
        ShowVerb::Problems { pattern } => {
            return problems::show(cluster, hints, pattern.as_deref().unwrap_or(b"*")).await;
        }
        ShowVerb::Queues(args) | ShowVerb::Workers(args) | ShowVerb::Locks(args) => args,
    };
    let client = cluster.client().await?;
    let has_leader = node_state::leaders(cluster).await?;
    let show = async |patterns, lacks_patterns| {
        let has_leader = has_leader.clone();
        let selection = Selection { patterns, count: args.count.into(), lacks_patterns, has_leader };
        match verb {
            ShowVerb::Queues(_) => queues::show(&client, screen, hints, &selection).await,
            ShowVerb::Workers(_) => {
                workers::show(&client, hints, args.pattern.as_deref().unwrap_or(b"*"), &selection).await
            }
            _ => locks::show(&client, screen, &selection).await,
        }
    };
    let has_more = match show(vec![args.pattern.clone()], false).await {
        Err(Error::Refused(failure)) if args.pattern.is_none() => {
            let (own, is_partial) = offered_patterns(&failure).ok_or(Error::Refused(failure))?;
            show(own.into_iter().map(|pattern| Some(pattern.into())).collect(), is_partial).await?
        }
        result => result?,
    };
    let lost = (0..).zip(&has_leader).filter(|(_, has_leader)| !**has_leader);
    let lost = Vec::from_iter(lost.map(|(shard, _): (usize, _)| format!("shard {shard}")));
    if !lost.is_empty() {
        screen.note(&format!("the list lacks the shards without a leader: {}", lost.join(", ")));
        hints.suggest("to see why", "show problems", &[], &[]);
    } else if has_more && !screen.is_json() {
        screen.note("the list is not complete; give a pattern, or a higher --count");
    }
    Ok(ExitCode::SUCCESS)
}
