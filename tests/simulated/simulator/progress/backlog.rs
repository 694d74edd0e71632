//! The jobs that the shards hold. They are read from the replayed logs, because a command of the
//! check could end the stall that it looks for.

use quorate_engine::state::inventory::{Inventory, Item, ListedMessage, content_hash};

use super::application::{Application, DISTANT_JOB, Ending, TOPIC_PREFIX};
use super::seen::Sight;
use crate::check::Checks;
use crate::check::violation::CheckResult;
use crate::world::World;

#[derive(Default)]
pub(super) struct Backlog {
    shards: Vec<Inventory>,
}

impl Backlog {
    pub(super) fn update(&mut self, world: &World) {
        self.shards.resize_with(world.plan.shards.into(), Inventory::default);
        for (shard, state) in self.shards.iter_mut().zip(world.checks.states()) {
            *shard = state.inventory(shard);
        }
    }

    fn items(&self) -> impl Iterator<Item = &Item> {
        self.shards.iter().flat_map(Inventory::items)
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

    /// Checks that the jobs which are gone were done, unless their options let them vanish, and
    /// that each dead letter has a cause.
    pub(super) fn check_outcomes(&self, application: &Application, checks: &Checks) -> CheckResult {
        for (index, job) in application.jobs.iter().enumerate().filter(|(_, job)| job.is_stored.get()) {
            let (topic, content) = (&application.topics[job.topic], content_of(index));
            let (has_ttl, keeps_expired) =
                (job.options.contains("TTL"), topic.settings.contains("ONEXPIRY DEAD"));
            let may_vanish = job.options.contains("UNIQUE") || (has_ttl && !keeps_expired);
            let needs_no_failures =
                (has_ttl && keeps_expired) || matches!(job.ending, Ending::Returns("DEAD", _));
            for group in topic.groups {
                let result = application.result_key(index, group);
                let mut origins = self.stored().filter(|it| it.content == content).flat_map(|it| &it.origin);
                if origins.any(|origin| origin.group == group) {
                    let failures = job.failures.borrow().at_most(group, checks.deliveries(content));
                    if failures < topic.max_deliver && !needs_no_failures {
                        return Err(format!(
                            "job {index} is dead in group {group} after at most {failures} failures: {job:?} in {topic:?}"
                        ));
                    }
                    application.client.note(Sight::DeadJob);
                } else if job.handled.borrow().contains(group)
                    && (!job.has_result || checks.has_stored(result.as_bytes()))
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
