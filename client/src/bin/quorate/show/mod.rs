//! `quorate show`: lists the queues, the locks or the usage, as a table or as JSON.
//!
//! Invariant: the commands of the `--monitor` user are enough. No message is read, and no value
//! except the rule of a schedule.

mod locks;
mod queues;
mod requests;
mod schedules;
mod usage;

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
    let (ShowVerb::Queues(args) | ShowVerb::Locks(args)) = &verb else {
        return usage::show(cluster, screen).await;
    };
    let client = cluster.client().await?;
    let show = async |patterns, is_partial| {
        let selection = Selection { patterns, count: args.count.into(), is_partial };
        if matches!(verb, ShowVerb::Queues(_)) {
            queues::show(&client, screen, hints, &selection).await
        } else {
            locks::show(&client, screen, &selection).await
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
