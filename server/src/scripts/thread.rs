//! The thread that runs the scripts of all connections. So a slow script delays other scripts, but
//! no other commands.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;

use parking_lot::Mutex;
use quorate_protocol::reply::{Code, Reply};

use super::library::ScriptLibrary;
use super::run::{ScriptRun, ScriptStep, failed};

/// The stack of the thread. The interpreter limits the depth of its recursions: 1,000 levels in the
/// compiler, and 200 calls through its libraries. Only the used part takes memory.
const STACK_BYTES: usize = 16 << 20;

/// A script that begins or continues.
pub struct Job {
    /// The script.
    pub run: ScriptRun,
    /// The engine's reply to the last request of the script; `None` at its beginning.
    pub reply: Option<Reply>,
    /// Called with the next step of the script.
    pub done: Box<dyn FnOnce(ScriptRun, ScriptStep) + Send>,
}

/// Passes scripts to the thread, which starts with the first one.
#[derive(Default)]
pub struct ScriptThread {
    library: Arc<ScriptLibrary>,
    jobs: Mutex<Option<Sender<Job>>>,
    is_off: AtomicBool,
}

impl ScriptThread {
    /// The texts that this node knows.
    #[must_use]
    pub fn library(&self) -> &ScriptLibrary {
        &self.library
    }

    /// Refuses all later scripts: `--scripts off`.
    pub fn switch_off(&self) {
        self.is_off.store(true, Ordering::Relaxed);
    }

    /// Runs the next step of a script.
    pub fn submit(&self, job: Job) {
        if self.is_off.load(Ordering::Relaxed) {
            let text = "scripts are switched off on this node; start it with --scripts on";
            return (job.done)(job.run, failed(Code::Err, text));
        }
        match self.sender() {
            Ok(jobs) => jobs.send(job).expect("the thread runs as long as the process"),
            Err(error) => {
                let text = format!(
                    "the node cannot start its thread for scripts: {error}; retry, or raise its limits for \
                     processes and memory"
                );
                (job.done)(job.run, failed(Code::Busy, text));
            }
        }
    }

    /// Starts the thread unless it runs. After a failure, the next script tries again.
    fn sender(&self) -> io::Result<Sender<Job>> {
        let mut jobs = self.jobs.lock();
        if let Some(sender) = &*jobs {
            return Ok(sender.clone());
        }
        let (sender, receiver) = channel();
        let library = Arc::clone(&self.library);
        let thread = thread::Builder::new().name("scripts".to_owned()).stack_size(STACK_BYTES);
        thread.spawn(move || serve(&receiver, &library))?;
        Ok(jobs.insert(sender).clone())
    }
}

impl std::fmt::Debug for ScriptThread {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ScriptThread").finish_non_exhaustive()
    }
}

fn serve(jobs: &Receiver<Job>, library: &ScriptLibrary) {
    for Job { mut run, reply, done } in jobs {
        let step = match reply {
            None => run.begin(library),
            Some(reply) => run.replied(reply, library),
        };
        done(run, step);
    }
}
