//! Threads that compute the steps of handshakes, so that no event loop has to.
//!
//! Invariant: a step whose caller no longer waits is skipped. So the queues are about as long as
//! the number of connections, which each port limits.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;

use crate::os::threads;

type Job = Box<dyn FnOnce() + Send>;

/// How far a handshake has come.
///
/// Answered handshakes go first. Otherwise, with more clients than the threads can serve in time,
/// each would get its first answer and then time out behind the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    New,
    /// This side has sent something, or has opened the connection.
    Answered,
}

#[derive(Default)]
struct Jobs {
    new: VecDeque<Job>,
    answered: VecDeque<Job>,
    is_closed: bool,
}

#[derive(Default)]
struct Queue {
    jobs: Mutex<Jobs>,
    changed: Condvar,
}

impl Queue {
    /// Waits for a job. Returns `None` when the thread must end.
    fn next(&self) -> Option<Job> {
        let mut jobs = self.jobs.lock();
        while !jobs.is_closed {
            if let Some(job) = jobs.answered.pop_front().or_else(|| jobs.new.pop_front()) {
                return Some(job);
            }
            self.changed.wait(&mut jobs);
        }
        None
    }
}

/// The threads end when this value is dropped.
pub(super) struct Workers(Arc<Queue>);

impl Workers {
    pub(super) fn start(name: &str, count: usize) -> Self {
        let queue = Arc::<Queue>::default();
        for _ in 0..count {
            let queue = Arc::clone(&queue);
            threads::start(name, move || {
                while let Some(job) = queue.next() {
                    job();
                }
            });
        }
        Self(queue)
    }

    pub(super) async fn run<T: Send + 'static>(
        &self,
        stage: Stage,
        step: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let (sender, result) = oneshot::channel();
        let job = Box::new(move || {
            if !sender.is_closed() {
                let _ = sender.send(step());
            }
        });
        match stage {
            Stage::New => self.0.jobs.lock().new.push_back(job),
            Stage::Answered => self.0.jobs.lock().answered.push_back(job),
        }
        self.0.changed.notify_one();
        result.await.expect("the threads run as long as `self` exists")
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.0.jobs.lock().is_closed = true;
        self.0.changed.notify_all();
    }
}

impl fmt::Debug for Workers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Workers").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn answered_handshakes_go_first_and_abandoned_ones_are_skipped() {
        let workers = Workers::start("test", 1);
        let order = Arc::new(Mutex::new(Vec::new()));
        let step = |stage, name| {
            let order = Arc::clone(&order);
            workers.run(stage, move || order.lock().push(name))
        };
        let (release, released) = mpsc::channel();
        let abandon = async {
            tokio::select! {
                biased;
                () = step(Stage::Answered, "abandoned") => {}
                () = async {} => {}
            }
        };
        let (blocked, ..) = tokio::join!(
            biased;
            workers.run(Stage::Answered, move || released.recv()),
            step(Stage::New, "new"),
            abandon,
            step(Stage::Answered, "answered"),
            async { release.send(()).unwrap() },
        );
        assert_eq!((blocked, &order.lock()[..]), (Ok(()), &["answered", "new"][..]));
    }
}
