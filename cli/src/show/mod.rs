//! `quorate show`: lists the problems, queues, workers, locks or usage, as text or as JSON.
//!
//! Invariant: the commands of the `--monitor` user are enough. No message is read, and no value
//! except the rule of a schedule. Problems name the reasons of failures if the user may read them.

mod locks;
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
    let show = async |patterns, is_partial| {
        let selection = Selection { patterns, count: args.count.into(), is_partial };
        match verb {
            ShowVerb::Queues(_) => queues::show(&client, screen, hints, &selection).await,
            ShowVerb::Workers(_) => {
                workers::show(&client, hints, args.pattern.as_deref().unwrap_or(b"*"), selection.count).await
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
    if has_more && !screen.is_json() {
        screen.note("the list is not complete; give a pattern, or a higher --count");
    }
    Ok(ExitCode::SUCCESS)
}
