//! `quorate job`: finds, shows, signals, retries and removes the jobs of a topic.
//!
//! Invariant: bodies, headers and reasons come from other users, so they reach the terminal only
//! through `cells`.

mod change;
mod change_all;
mod get;
mod list;
mod reasons;
mod search;
mod show;
mod steps;

use std::process::ExitCode;

use crate::connection::Cluster;
use crate::error::CliError;
use crate::hints::Hints;
use crate::job_arguments::{JobSelection, JobVerb};
use crate::output::Screen;
use change::Action;

pub(crate) async fn run(
    cluster: &mut Cluster,
    screen: &Screen,
    hints: &Hints<'_>,
    verb: JobVerb,
) -> Result<ExitCode, CliError> {
    let client = cluster.client().await?;
    let change = async |action, jobs: &JobSelection| match jobs.all {
        true => change_all::run(&client, screen, action, jobs).await,
        false => change::run(&client, screen, action, jobs).await,
    };
    match verb {
        JobVerb::List(args) => list::run(&client, screen, hints, &args).await?,
        JobVerb::Reasons { topic, filter } => reasons::run(&client, screen, hints, &topic, &filter).await?,
        JobVerb::Show(args) => show::run(&client, screen, hints, &args).await?,
        JobVerb::Signal { job, name, value } => steps::signal(&client, screen, &job, name, &value).await?,
        JobVerb::Retry(jobs) => change(Action::Retry, &jobs).await?,
        JobVerb::Remove { jobs, forget_id } => change(Action::Remove { forget_id }, &jobs).await?,
    }
    Ok(ExitCode::SUCCESS)
}
