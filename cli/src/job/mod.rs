//! `quorate job`: finds, shows, signals, retries and removes jobs.
//!
//! Invariant: bodies, headers and reasons come from other users, so they reach the terminal only
//! through `cells`.

mod change;
mod change_all;
mod children;
mod events;
mod find;
mod get;
mod inbox;
mod list;
mod reasons;
mod reopen;
mod scope;
mod search;
mod show;
mod steps;
mod values;

use std::process::ExitCode;

use crate::connection::Cluster;
use crate::error::CliError;
use crate::hints::Hints;
use crate::job_arguments::{JobId, JobSelection, JobVerb};
use crate::output::Screen;
use scope::Action;

pub(crate) async fn run(
    cluster: &mut Cluster,
    screen: &Screen,
    hints: &Hints<'_>,
    verb: JobVerb,
) -> Result<ExitCode, CliError> {
    let client = cluster.client().await?;
    let change = async |action, mut jobs: JobSelection| {
        if let Some(name) = &jobs.name {
            jobs.ids = vec![get::id_of_name(&client, &jobs.topic, name).await?];
        }
        match jobs.all {
            true => change_all::run(&client, screen, action, &jobs).await,
            false => change::run(&client, screen, action, &jobs).await,
        }
    };
    match verb {
        JobVerb::Find(args) => find::run(&client, screen, hints, &args).await?,
        JobVerb::List(args) => list::run(&client, screen, hints, &args).await?,
        JobVerb::Reasons { topic, filter } => reasons::run(&client, screen, hints, &topic, &filter).await?,
        JobVerb::Show { topic, id, name } => {
            let id = match id {
                Some(id) => id,
                None => get::id_of_name(&client, &topic, &name.unwrap_or_default()).await?,
            };
            show::run(&client, screen, hints, &JobId { topic, id }).await?;
        }
        JobVerb::Signal { job, name, value } => steps::signal(&client, screen, &job, name, &value).await?,
        JobVerb::Send { job, value, message_id } => {
            inbox::send(&client, screen, &job, message_id, &value).await?
        }
        JobVerb::Reopen { job, name } => reopen::run(&client, screen, hints, &job, name).await?,
        JobVerb::Retry { jobs, children } => change(Action::Retry { children }, jobs).await?,
        JobVerb::Remove { jobs, forget_id, children, dead_children } => {
            change(Action::Remove { forget_id, children: children || dead_children, dead_children }, jobs)
                .await?
        }
    }
    Ok(ExitCode::SUCCESS)
}
