//! `quorate show`: lists the queues or the locks, as a table or as JSON.
//!
//! Invariant: only commands that the `--monitor` user has are sent, so no value and no message is
//! read.

mod cells;
mod locks;
mod queues;
mod requests;

use std::process::ExitCode;

use crate::arguments::ShowVerb;
use crate::connection::Cluster;
use crate::error::CliError;
use crate::output::Screen;

pub(crate) async fn run(
    cluster: &mut Cluster,
    screen: &Screen,
    verb: ShowVerb,
) -> Result<ExitCode, CliError> {
    let client = cluster.client().await?;
    let has_more = match &verb {
        ShowVerb::Queues(selection) => queues::show(&client, screen, selection).await?,
        ShowVerb::Locks(selection) => locks::show(&client, screen, selection).await?,
    };
    if has_more && !screen.is_json() {
        screen.note("the list is not complete; give a pattern, or a higher --count");
    }
    Ok(ExitCode::SUCCESS)
}
