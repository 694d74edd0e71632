//! Starts the threads without which a node cannot run.
//!
//! Invariant: these threads start with the node. Work that begins later must succeed, or fail
//! alone, if the system refuses another thread.

use std::fmt::Display;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;
use std::{io, panic};

use tokio::runtime::{self, Runtime};

use super::output::STDERR;

/// Starts a thread that the node needs. If the system refuses it, ends the process with the reason
/// and the exit code 1, like every other failed start.
pub fn start(name: &str, work: impl FnOnce() + Send + 'static) -> JoinHandle<()> {
    Builder::new().name(name.to_owned()).spawn(work).unwrap_or_else(|error| exit_without_thread(&error))
}

/// Calls a function at intervals on a thread of its own, until this value is dropped.
#[derive(Debug)]
pub struct Repeater(Option<(mpsc::Sender<()>, JoinHandle<()>)>);

impl Repeater {
    /// The first call comes after `interval`. If the system refuses the thread, none comes.
    pub fn start(name: &str, interval: Duration, mut work: impl FnMut() + Send + 'static) -> Self {
        let (sender, receiver) = mpsc::channel();
        let thread = Builder::new().name(name.to_owned()).spawn(move || {
            while receiver.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                work();
            }
        });
        Self(thread.ok().map(|thread| (sender, thread)))
    }
}

impl Drop for Repeater {
    fn drop(&mut self) {
        if let Some((sender, thread)) = self.0.take() {
            drop(sender);
            // The result is ignored: a panic of the thread was already reported when it happened.
            let _ = thread.join();
        }
    }
}

fn exit_without_thread(why: &dyn Display) -> ! {
    let line = format!(
        "quorate-server: cannot start a thread: {why}; raise the limit of threads (ulimit -u, TasksMax or \
         pids.max), or allow clone and clone3 in the seccomp profile\n"
    );
    STDERR.print(line.as_bytes());
    STDERR.drain();
    std::process::exit(1)
}

/// Creates the event loop of a node, with one thread for blocking work that never ends.
///
/// Name look-ups and reads of snapshots are blocking work. If the system refuses a thread for it,
/// tokio queues the work for an existing thread, but panics if there is none.
///
/// # Errors
/// If the operating system refuses the file descriptors of the event loop.
pub fn event_loop() -> io::Result<Runtime> {
    let mut builder = runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().thread_name("blocking").thread_keep_alive(Duration::MAX).build()?;
    // A panic is the only way in which tokio reports that this first thread was refused.
    let hook = panic::take_hook();
    panic::set_hook(Box::new(|info| {
        exit_without_thread(&info.payload().downcast_ref::<String>().map_or("", String::as_str))
    }));
    runtime.spawn_blocking(|| {});
    panic::set_hook(hook);
    Ok(runtime)
}
