//! The jobs of this client that the cluster has removed lately (CLIENT REMOVALS).
//!
//! The news can arrive before the handler of its job has begun, so it is kept for a while.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_protocol::op::DEFAULT_GROUP;
use quorate_protocol::peer::JobDelivery;
use tokio::sync::watch;

use crate::message::Message;

/// A worker learns of a forgotten removal at its next renewal.
const KEPT_MAX: usize = 8192;

/// The id, the topic and the group of each job.
type Jobs = BTreeSet<(u64, Bytes, Bytes)>;

#[derive(Debug, Default)]
pub(crate) struct Removals(watch::Sender<Jobs>);

fn has(jobs: &Jobs, message: &Message) -> bool {
    let group = message.group.as_deref().unwrap_or(DEFAULT_GROUP);
    let with_id =
        jobs.range((message.id, Bytes::new(), Bytes::new())..).take_while(|job| job.0 == message.id);
    with_id.into_iter().any(|job| job.1 == message.topic && job.2 == group)
}

impl Removals {
    pub(super) fn report(&self, job: &JobDelivery) {
        self.0.send_modify(|jobs| {
            if jobs.len() >= KEPT_MAX {
                jobs.clear();
            }
            // Without a copy, the names would keep the whole read buffer in memory.
            jobs.insert((job.id, Bytes::copy_from_slice(&job.topic), Bytes::copy_from_slice(&job.group)));
        });
    }

    pub(crate) fn contains(&self, message: &Message) -> bool {
        has(&self.0.borrow(), message)
    }

    pub(crate) async fn wait_for(&self, message: &Message) {
        // This fails only without a sender, and `self` is one.
        _ = self.0.subscribe().wait_for(|jobs| has(jobs, message)).await;
    }
}
