//! Runs one future for each shard, concurrently in one task.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

use quorate_protocol::id::ShardId;

/// The running futures, at most one for each shard.
#[derive(Debug)]
pub(super) struct PerShard<F>(BTreeMap<ShardId, Pin<Box<F>>>);

impl<F: Future> PerShard<F> {
    pub(super) fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// Adds a future, unless one is already running for the shard.
    pub(super) fn add(&mut self, shard: ShardId, future: F) {
        self.0.entry(shard).or_insert_with(|| Box::pin(future));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Waits until one of the futures completes, and returns its output. If there is no future,
    /// this waits forever.
    pub(super) async fn next(&mut self) -> F::Output {
        poll_fn(|context| {
            let mut running = self.0.iter_mut();
            let ended = running.find_map(|(&shard, future)| match future.as_mut().poll(context) {
                Poll::Ready(output) => Some((shard, output)),
                Poll::Pending => None,
            });
            let Some((shard, output)) = ended else { return Poll::Pending };
            self.0.remove(&shard);
            Poll::Ready(output)
        })
        .await
    }
}
