//! Catches the signals that would otherwise end this process, and leave the program without the
//! lock.
//!
//! A child inherits that a signal is ignored, as under `nohup`, only if its parent does not catch
//! it. So such a signal is caught when the program has started.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use nix::sys::signal::SigSet;
use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind};

/// These always end the wait for the lock. A shell ignores SIGINT for each background command.
const STOPS: [Signal; 2] = [Signal::TERM, Signal::INT];
const OTHERS: [Signal; 5] = [Signal::HUP, Signal::QUIT, Signal::USR1, Signal::USR2, Signal::ALARM];

struct Caught {
    signal: Signal,
    stream: unix::Signal,
    /// The handler sets this at once. The stream waits for a turn of the runtime.
    is_unread: Arc<AtomicBool>,
}

pub(super) struct Signals {
    caught: Vec<Caught>,
    ignored: Vec<Signal>,
}

impl Signals {
    pub(super) fn new() -> io::Result<Self> {
        let (ignored, others): (Vec<_>, Vec<_>) =
            OTHERS.into_iter().partition(|signal| is_ignored_by("self", *signal));
        let caught = STOPS.into_iter().chain(others).map(catch).collect::<io::Result<_>>()?;
        Ok(Self { caught, ignored })
    }

    /// The program may handle such a signal, although it has inherited to ignore it.
    pub(super) fn catch_ignored(&mut self) {
        self.caught.extend(self.ignored.drain(..).flat_map(catch));
    }

    pub(super) async fn next(&mut self) -> Signal {
        poll_fn(|context| {
            for caught in &mut self.caught {
                if caught.stream.poll_recv(context).is_ready() {
                    caught.is_unread.store(false, Ordering::SeqCst);
                    return Poll::Ready(caught.signal);
                }
            }
            Poll::Pending
        })
        .await
    }

    /// The signals that have arrived, and that `next` has not yet returned.
    pub(super) fn unread(&self) -> impl Iterator<Item = Signal> {
        let unread = self.caught.iter().filter(|caught| caught.is_unread.load(Ordering::SeqCst));
        unread.map(|caught| caught.signal)
    }
}

fn catch(signal: Signal) -> io::Result<Caught> {
    let is_unread = Arc::default();
    // Handlers run in the order of their registration, so the flag is set before the stream wakes.
    signal_hook::flag::register(signal.as_raw(), Arc::clone(&is_unread))?;
    Ok(Caught { signal, stream: unix::signal(SignalKind::from_raw(signal.as_raw()))?, is_unread })
}

/// The threads of the runtime call this. So when the main thread learns what a signal has caused,
/// its handler has run.
pub(crate) fn leave_signals_to_main_thread() {
    let signals = STOPS.into_iter().chain(OTHERS).filter_map(|signal| signal.as_raw().try_into().ok());
    let _ = signals.collect::<SigSet>().thread_block();
}

/// `process` is an id, or `self`. Returns false if the system does not tell.
pub(super) fn is_ignored_by(process: &str, signal: Signal) -> bool {
    ignored_mask(process).is_some_and(|mask| mask & (1 << (signal.as_raw() - 1)) != 0)
}

/// Has the bit `n - 1` if the process ignores signal `n`. Only Linux has this file.
fn ignored_mask(process: &str) -> Option<u128> {
    // The name of the program in this file may be any bytes.
    let status = std::fs::read(format!("/proc/{process}/status")).ok()?;
    let status = String::from_utf8_lossy(&status);
    let digits = status.lines().find_map(|line| line.strip_prefix("SigIgn:"))?;
    u128::from_str_radix(digits.trim(), 16).ok()
}
