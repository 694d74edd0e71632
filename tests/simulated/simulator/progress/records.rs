//! What the jobs leave behind: their names must end, and their histories must have each end once.
//! Meanwhile, a further client revives and cancels pipelines.

use std::collections::BTreeSet;
use std::rc::Rc;

use quorate_engine::state::inventory::{Inventory, Item, content_hash};
use quorate_protocol::op::EventOutcome;

use super::application::{Application, WHOLE_HISTORY};
use super::client::Client;
use super::seen::Sight;
use crate::check::Checks;
use crate::check::violation::CheckResult;
use crate::parts::programs::Stop;
use crate::programs::pipeline;

pub const RECORDS: &str = "progress: each job leaves its event and its name";

/// The time for one pipeline in a cluster that has recovered.
const PIPELINE_MS: u64 = 20_000;

/// Called when all jobs have ended.
pub(super) fn check(application: &Application, checks: &Checks) -> CheckResult {
    for state in checks.states() {
        let inventory = state.inventory(&Inventory::default());
        check_names(&inventory)?;
        check_events(application, &inventory)?;
    }
    Ok(())
}

fn check_names(inventory: &Inventory) -> CheckResult {
    let job_of = |item: &Item| if let Item::Message(it) = item { it.first_id.or(Some(it.id)) } else { None };
    let stored: BTreeSet<u64> = inventory.items().filter_map(job_of).collect();
    let endless = inventory.iter().find(|(item, lifetime)| {
        matches!(item, Item::PublisherId { message, .. } if lifetime.deadline.is_none() && !stored.contains(message))
    });
    endless.map_or(Ok(()), |(name, _)| Err(format!("{name:?} has no deadline, although its job is gone")))
}

fn check_events(application: &Application, inventory: &Inventory) -> CheckResult {
    // An exhausted node omits events.
    let client = &application.client;
    let was_short_of_memory = client.shortage.is_some() || client.has_memory_faults.get();
    for (index, job) in application.jobs.iter().enumerate().filter(|(_, job)| job.is_stored.get()) {
        let (topic, content) =
            (&application.topics[job.topic], content_hash(&index.to_string().into(), None));
        let is_here = inventory
            .items()
            .any(|item| matches!(item, Item::History { topic: of, .. } if *of == topic.name));
        // Another job may stand for one with UNIQUE. A parent with two groups publishes two
        // children.
        if !is_here || job.is_child || job.options.contains("UNIQUE") {
            continue;
        }
        let keeps_all = topic.settings.contains(WHOLE_HISTORY) && !was_short_of_memory;
        for group in topic.groups {
            let outcomes = Vec::from_iter(inventory.items().filter_map(|item| match item {
                Item::Event(event) if event.content == Some(content) && event.place.group == *group => {
                    Some(event.outcome)
                }
                _ => None,
            }));
            let is_right = match outcomes[..] {
                [] => !keeps_all,
                [EventOutcome::Done] => job.handled.borrow().contains(group),
                [outcome] => matches!(outcome, EventOutcome::Dead | EventOutcome::Expired),
                _ => false,
            };
            if !is_right {
                return Err(format!(
                    "job {index} has ended in group {group} with {outcomes:?}: {job:?} in {topic:?}"
                ));
            }
            client.note_if(!outcomes.is_empty(), Sight::RecordedEnd);
        }
    }
    Ok(())
}

/// Runs a pipeline from some moment of the faults on, and repeats it after each fault.
pub(super) async fn run_pipelines(client: Rc<Client>) -> Result<(), Stop> {
    let host = &client.host;
    host.sleep(host.random_below(client.last_fault_us.get())).await;
    let attempt = async || {
        let result = async {
            pipeline::retry(host.clone()).await?;
            pipeline::remove(host.clone()).await
        };
        match result.await {
            Err(Stop::Fault) => Err(Stop::Fault),
            decided => Ok(decided),
        }
    };
    client.within(PIPELINE_MS, "a pipeline", client.repeat(attempt)).await??;
    client.note(Sight::RevivedPipeline);
    Ok(())
}
