//! Detects that the machine or network of a subscriber has failed.
//!
//! For other clients, the operating system does this: it ends a connection when the client has not
//! acknowledged data for some time (`client/listener.rs`). But it also ends the connection of a
//! client that reads nothing for a while. A subscriber may do that: it may process one message for
//! minutes while the next ones fill its buffer. So for subscribers, this check regularly asks the
//! operating system whether the client's machine still acknowledges what it gets.

use std::future::poll_fn;
use std::io;
use std::task::{Poll, ready};
use std::time::Duration;

use rustix::net::sockopt;
use tokio::net::TcpStream;
use tokio::time::{Interval, MissedTickBehavior, interval};

use crate::os::platform::{is_silent, limit_silence};
use crate::os::sockets::warn_if_refused;

const CHECK_INTERVAL: Duration = Duration::from_secs(8);
/// The connection ends if this number of checks in a row find that the client's machine
/// acknowledges nothing.
const SILENT_CHECKS_MAX: u32 = 3;
/// While no data is on the way to the client, TCP sends keep-alive probes, and ends the connection
/// after this number of unanswered ones.
const PROBES_MAX: u32 = 3;

/// Checks regularly whether the client's machine still answers.
#[derive(Debug)]
pub(super) struct SubscriberCheck {
    interval: Interval,
    silent_checks: u32,
}

impl SubscriberCheck {
    /// Starts the check of a connection. Turns off the time limit of TCP for unacknowledged data,
    /// because this limit would disconnect a slow subscriber.
    /// Returns `None`, and keeps the limit, if the system refuses an option that the check needs.
    pub(super) fn start(stream: &TcpStream) -> Option<Self> {
        warn_if_refused("TCP_INFO", is_silent(stream, CHECK_INTERVAL))?;
        warn_if_refused("TCP_KEEPCNT", sockopt::set_tcp_keepcnt(stream, PROBES_MAX))?;
        warn_if_refused("TCP_USER_TIMEOUT", limit_silence(stream, 0))?;
        let mut interval = interval(CHECK_INTERVAL);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Some(Self { interval, silent_checks: 0 })
    }
}

/// Waits until the machine or network of the client has failed, and returns an error that says so.
/// If `check` is `None`, waits forever.
pub(super) fn client_failure(
    check: &mut Option<Box<SubscriberCheck>>,
    stream: &TcpStream,
) -> impl Future<Output = io::Error> {
    poll_fn(move |context| {
        let Some(check) = check else { return Poll::Pending };
        loop {
            ready!(check.interval.poll_tick(context));
            match is_silent(stream, CHECK_INTERVAL) {
                Ok(true) => check.silent_checks += 1,
                Ok(false) => check.silent_checks = 0,
                Err(error) => return Poll::Ready(error),
            }
            if check.silent_checks == SILENT_CHECKS_MAX {
                let text = "the client acknowledges nothing";
                return Poll::Ready(io::Error::new(io::ErrorKind::TimedOut, text));
            }
        }
    })
}
