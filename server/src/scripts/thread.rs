//! The thread that runs the scripts of all connections. So a slow script delays other scripts, but
//! not the event loop.

use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::Duration;

use quorate_protocol::reply::{Code, Reply};

use crate::memory::allocator::release_if_requested;

/// The stack of the thread. The interpreter limits the depth of its recursions: 1,000 levels in the
/// compiler, and 200 calls through its libraries. Only the used part takes memory.
const STACK_BYTES: usize = 16 << 20;
/// Only this thread can return the memory that its scripts have freed, so it wakes up for that.
const RELEASE_INTERVAL: Duration = Duration::from_millis(100);

type Job = Box<dyn FnOnce() + Send>;

pub(super) struct ScriptThread(Sender<Job>);

fn run_jobs(jobs: &Receiver<Job>) {
    loop {
        match jobs.recv_timeout(RELEASE_INTERVAL) {
            Ok(job) => job(),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
        release_if_requested();
    }
}

impl ScriptThread {
    pub(super) fn start() -> Result<Self, Reply> {
        let (sender, jobs) = channel::<Job>();
        let thread = thread::Builder::new().name("scripts".to_owned()).stack_size(STACK_BYTES);
        thread.spawn(move || run_jobs(&jobs)).map_err(|error| {
            let text = format!(
                "the node cannot start its thread for scripts: {error}; retry, or raise its limits for \
                 processes and memory"
            );
            Reply::error(Code::Busy, text)
        })?;
        Ok(Self(sender))
    }

    pub(super) fn run(&self, job: Job) {
        self.0.send(job).expect("the thread runs as long as its sender exists");
    }
}
