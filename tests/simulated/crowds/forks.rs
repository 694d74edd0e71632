//! Runs a case in a copy of this process. A crowd thus gathers once for all its cases, although an
//! engine cannot be cloned.

use std::io::{PipeReader, Read, Write};

use nix::sys::wait::{WaitStatus, waitpid};
use nix::unistd::{ForkResult, Pid, fork};

use crate::figures::Figures;

pub(crate) struct Fork {
    child: Pid,
    figures: PipeReader,
}

impl Fork {
    /// Only the copy sees what `case` changes.
    pub(crate) fn start(case: impl FnOnce() -> Vec<Figures>) -> Self {
        let (figures, mut to_parent) = std::io::pipe().expect("a pipe");
        #[allow(unsafe_code, reason = "the standard library cannot copy a process")]
        // SAFETY: `.ci/crowds` runs one test at a time, so no other thread holds a lock.
        let side = unsafe { fork() }.expect("the process can be copied");
        if let ForkResult::Parent { child } = side {
            return Self { child, figures };
        }
        // The copy must not unwind into the test framework, which would also keep its message.
        std::panic::set_hook(Box::new(|panic| {
            let _ = writeln!(std::io::stderr(), "{panic}");
            std::process::exit(1)
        }));
        drop(figures);
        let json = serde_json::to_vec(&case()).expect("figures are JSON");
        to_parent.write_all(&json).expect("the parent reads");
        std::process::exit(0)
    }

    pub(crate) fn join(mut self) -> Vec<Figures> {
        let mut json = Vec::new();
        self.figures.read_to_end(&mut json).expect("the pipe can be read");
        let status = waitpid(self.child, None);
        assert_eq!(status, Ok(WaitStatus::Exited(self.child, 0)), "a case has failed; see its message above");
        serde_json::from_slice(&json).expect("the child has written its figures")
    }
}
