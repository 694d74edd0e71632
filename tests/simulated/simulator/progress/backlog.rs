//! The jobs that the shards hold. They are read from the replayed logs, because a command of the
//! check could end the stall that it looks for.

use quorate_engine::state::inventory::{Inventory, Item, ListedMessage, content_hash};

use super::application::{Application, DISTANT_JOB, TOPIC_PREFIX};
use super::seen::Sight;
use crate::check::violation::CheckResult;
use crate::world::World;

/// The contents of each shard.
#[derive(Default)]
pub(super) struct Backlog(Vec<Inventory>);

impl Backlog {
    pub(super) fn update(&mut self, world: &World) {
        self.0.resize_with(world.plan.shards.into(), Inventory::default);
        self.0
            .iter_mut()
            .zip(world.checks.states())
            .for_each(|(items, state)| *items = state.inventory(items));
    }

    fn items(&self) -> impl Iterator<Item = &Item> {
        self.0.iter().flat_map(Inventory::items)
    }

    /// Returns the jobs, once for each group, and their dead letters.
    pub(super) fn stored(&self) -> impl Iterator<Item = &ListedMessage> {
        self.items().filter_map(|item| match item {
            Item::Message(job) if job.place.topic.starts_with(TOPIC_PREFIX.as_bytes()) => Some(job),
            _ => None,
        })
    }

    /// Returns the jobs that must still end.
    pub(super) fn open(&self) -> impl Iterator<Item = &ListedMessage> {
        let distant = content_hash(&DISTANT_JOB.into(), None);
        self.stored().filter(move |job| job.origin.is_none() && job.content != distant)
    }

    /// Checks that the jobs which are gone were done, unless their options let them vanish.
    pub(super) fn check_outcomes(&self, application: &Application) -> CheckResult {
        for (index, job) in application.jobs.iter().enumerate().filter(|(_, job)| job.is_stored.get()) {
            let (topic, content) = (&application.topics[job.topic], content_of(index));
            let may_vanish = job.options.contains("UNIQUE")
                || (job.options.contains("TTL") && !topic.settings.contains("ONEXPIRY DEAD"));
            for group in topic.groups {
                let result = application.result_key(index, group);
                let is_result =
                    |item: &Item| matches!(item, Item::Key { key, .. } if key.ends_with(result.as_bytes()));
                let mut origins = self.stored().filter(|it| it.content == content).flat_map(|it| &it.origin);
                if origins.any(|origin| origin.group == group) {
                    application.client.note(Sight::DeadJob);
                } else if job.handled.borrow().contains(group)
                    && (!job.has_result || self.items().any(is_result))
                {
                    application.client.note(Sight::DoneJob);
                } else if !may_vanish {
                    return Err(format!(
                        "job {index} is gone from group {group}, but neither done nor dead: {job:?}"
                    ));
                }
            }
        }
        Ok(())
    }

    pub(super) fn describe(&self, application: &Application) -> String {
        let describe = |open: &ListedMessage| {
            let job =
                application.jobs.iter().enumerate().find(|(index, _)| content_of(*index) == open.content);
            format!("{} in {:?}: {job:?}", open.id, open.place)
        };
        let first: Vec<_> = self.open().take(3).map(describe).collect();
        format!(
            "{} jobs are open in {:?}, such as {}",
            self.open().count(),
            application.topics,
            first.join("; ")
        )
    }
}

fn content_of(index: usize) -> u64 {
    content_hash(&index.to_string().into(), None)
}
