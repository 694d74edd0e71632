//! The signals that stop a node.
//!
//! Invariant: a signal takes effect in every phase of the node. The kernel drops the signals of
//! process 1 for which it has no handler, and the main thread is blocked while it loads the data.
//! So a thread of its own receives them.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_protocol::id::NodeId;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use signal_hook::low_level::signal_name;
use tokio_util::sync::CancellationToken;

use super::threads;

/// What a node does when it receives SIGHUP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnHangup {
    /// Stop, like every program whose terminal is closed.
    Stop,
    /// Continue, like every program under `nohup` or as process 1.
    Continue,
}

/// The request to stop the node.
#[derive(Debug, Default)]
pub struct StopRequest {
    is_awaited: AtomicBool,
    received: CancellationToken,
}

impl StopRequest {
    /// Starts to receive signals. Until `wait` is called, they end the process at once: the node
    /// has no clients yet, and a start can be interrupted anywhere, as it can by a crash.
    ///
    /// # Errors
    /// If the system refuses the file descriptors.
    pub fn watch(node: NodeId, on_hangup: OnHangup) -> io::Result<Arc<Self>> {
        let mut signals = Signals::new([SIGTERM, SIGINT, SIGHUP])?;
        let request = Arc::new(Self::default());
        let this = Arc::clone(&request);
        threads::start("signals", move || {
            for signal in signals.forever() {
                this.receive(signal, node, on_hangup);
            }
        });
        Ok(request)
    }

    fn receive(&self, signal: i32, node: NodeId, on_hangup: OnHangup) {
        match (signal, on_hangup) {
            (SIGHUP, OnHangup::Continue) => {
                return tracing::info!("received SIGHUP and ignored it; new settings need a restart");
            }
            (SIGHUP, OnHangup::Stop) => tracing::warn!(
                "received SIGHUP, which stops a node and reloads nothing; to outlive its terminal, start the node \
                 with nohup or as a service"
            ),
            _ => tracing::info!("received {}", signal_name(signal).unwrap_or("a signal")),
        }
        if !self.is_awaited.load(Ordering::Relaxed) {
            tracing::info!("node {} stops before it has started", node.0);
            std::process::exit(0);
        }
        self.received.cancel();
    }

    /// Waits for a signal or, if `end_with_stdin` is set, for the end of standard input.
    pub async fn wait(&self, end_with_stdin: bool) {
        self.is_awaited.store(true, Ordering::Relaxed);
        if end_with_stdin {
            let received = self.received.clone();
            threads::start("stdin", move || {
                let _ = io::stdin().read_to_end(&mut Vec::new());
                received.cancel();
            });
        }
        self.received.cancelled().await;
    }
}
