//! The thread that runs the scripts of all connections. So a slow script delays other scripts, but
//! not the event loop.

use std::sync::OnceLock;
use std::sync::mpsc::{Sender, channel};
use std::thread;

use quorate_protocol::reply::{Code, Reply};
use tokio::sync::oneshot;

/// The stack of the thread. The interpreter limits the depth of its recursions: 1,000 levels in the
/// compiler, and 200 calls through its libraries. Only the used part takes memory.
const STACK_BYTES: usize = 16 << 20;

type Job = Box<dyn FnOnce() + Send>;

#[derive(Debug, Default)]
pub(super) struct ScriptThread(OnceLock<Sender<Job>>);

impl ScriptThread {
    /// Starts the thread unless it runs. After a failure, the next script tries again.
    pub(super) fn start(&self) -> Result<(), Reply> {
        if self.0.get().is_some() {
            return Ok(());
        }
        let (sender, jobs) = channel::<Job>();
        let thread = thread::Builder::new().name("scripts".to_owned()).stack_size(STACK_BYTES);
        thread.spawn(move || jobs.into_iter().for_each(|job| job())).map_err(|error| {
            let text = format!(
                "the node cannot start its thread for scripts: {error}; retry, or raise its limits for \
                 processes and memory"
            );
            Reply::error(Code::Busy, text)
        })?;
        // If another connection was faster, this thread loses its sender and ends.
        _ = self.0.set(sender);
        Ok(())
    }

    /// Calls `job` on the thread, which must have been started.
    pub(super) async fn run<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> T {
        let (sender, result) = oneshot::channel();
        let jobs = self.0.get().expect("the thread starts before the first script");
        jobs.send(Box::new(move || _ = sender.send(job()))).expect("the thread runs as long as the process");
        result.await.expect("the thread completes each job")
    }
}
