//! `quorate job`: lists, shows, retries and removes the jobs of a topic.
//!
//! Invariant: bodies, headers and reasons come from other users, so they reach the terminal only
//! through `cells`.

mod change;
mod list;
mod show;

use std::process::ExitCode;

use crate::arguments::JobVerb;
use crate::connection::Cluster;
use crate::error::CliError;
use crate::hints::Hints;
use crate::output::Screen;
use change::Action;

pub(crate) async fn run(
    cluster: &mut Cluster,
    screen: &Screen,
    hints: &Hints<'_>,
    verb: JobVerb,
) -> Result<ExitCode, CliError> {
    let client = cluster.client().await?;
    match verb {
        JobVerb::List(args) => list::run(&client, screen, hints, &args).await?,
        JobVerb::Show(args) => show::run(&client, screen, hints, &args).await?,
        JobVerb::Retry(args) => change::run(&client, screen, Action::Retry, &args).await?,
        JobVerb::Remove { jobs, forget_id } => {
            change::run(&client, screen, Action::Remove { forget_id }, &jobs).await?
        }
    }
    Ok(ExitCode::SUCCESS)
}
