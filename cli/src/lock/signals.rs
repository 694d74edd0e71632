//! Catches the signals that would otherwise end this process, and leave the program without the
//! lock.
//!
//! A child inherits that a signal is ignored, as under `nohup`, only if its parent does not catch
//! it. So such a signal is caught when the program has started.

use std::future::poll_fn;
use std::io;
use std::task::Poll;

use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind};

/// These always end the wait for the lock. A shell ignores SIGINT for each background command.
const STOPS: [Signal; 2] = [Signal::TERM, Signal::INT];
const OTHERS: [Signal; 5] = [Signal::HUP, Signal::QUIT, Signal::USR1, Signal::USR2, Signal::ALARM];

pub(super) struct Signals {
    caught: Vec<(Signal, unix::Signal)>,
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
            let mut caught = self.caught.iter_mut();
            let first =
                caught.find_map(|(signal, stream)| stream.poll_recv(context).is_ready().then_some(*signal));
            first.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

fn catch(signal: Signal) -> io::Result<(Signal, unix::Signal)> {
    Ok((signal, unix::signal(SignalKind::from_raw(signal.as_raw()))?))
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
