//! Notices Ctrl-C and Ctrl-\, which also reach the descendants of the program.
//!
//! They count even if the program ignores them. system(3) and `time` ignore both while they wait
//! for a child. The child then dies, and leaves its background commands running.

use std::io;

use signal_hook::consts::{SIGINT, SIGQUIT};
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;

use super::signals::is_ignored_by;

pub(super) struct Interrupts {
    received: SignalsInfo<WithRawSiginfo>,
    has_happened: bool,
}

impl Interrupts {
    pub(super) fn watch() -> io::Result<Self> {
        let received = SignalsInfo::new([SIGINT])?;
        // In a background command of a script, all descendants inherit that SIGQUIT is ignored.
        if !is_ignored_by("self", rustix::process::Signal::QUIT) {
            received.add_signal(SIGQUIT)?;
        }
        Ok(Self { received, has_happened: false })
    }

    /// Must be called after each signal, because only a few are buffered.
    pub(super) fn update(&mut self) {
        for signal in self.received.pending() {
            // On Linux, a positive code means that the kernel has sent the signal, for the
            // terminal.
            self.has_happened |= signal.si_signo == SIGINT || signal.si_code > 0;
        }
    }

    pub(super) fn has_happened(&mut self) -> bool {
        self.update();
        self.has_happened
    }
}
