//! Ctrl-C, for the commands that must clean up after it.
//!
//! Until `catch` is called, the signal ends the process. A shell stops its loop only if the signal
//! itself ends a program, so commands catch it only if they must.

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::error::{CliError, INTERRUPTED};

#[derive(Debug, Default)]
pub(crate) struct CtrlC {
    signal: Option<Signal>,
    was_pressed: bool,
}

impl CtrlC {
    /// From now on, Ctrl-C does not end the process.
    pub(crate) fn catch(&mut self) {
        // If this fails, the signal keeps its usual effect.
        self.signal = self.signal.take().or_else(|| signal(SignalKind::interrupt()).ok());
    }

    pub(crate) fn was_pressed(&self) -> bool {
        self.was_pressed
    }

    /// Waits for the next Ctrl-C.
    pub(crate) async fn pressed(&mut self) {
        match &mut self.signal {
            Some(signal) => _ = signal.recv().await,
            None => std::future::pending().await,
        }
        self.was_pressed = true;
    }

    /// Returns the result of `work`, or `None` after Ctrl-C.
    pub(crate) async fn unless_pressed<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.pressed() => None,
            result = work => Some(result),
        }
    }

    /// Returns the result of a command that Ctrl-C may interrupt.
    pub(crate) async fn run<T, E: Into<CliError>>(
        &mut self,
        command: impl Future<Output = Result<T, E>>,
    ) -> Result<T, CliError> {
        match self.unless_pressed(command).await {
            Some(result) => result.map_err(Into::into),
            None => Err(CliError::new(INTERRUPTED, "interrupted; the command may still take effect")),
        }
    }
}
