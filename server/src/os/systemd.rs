//! Reports the state of a node to systemd, for a unit with `Type=notify`; see sd_notify(3).
//!
//! Invariants:
//! - No call blocks. What the socket does not accept is sent again with the next report.
//! - Only the event loop feeds the watchdog. So systemd restarts a node whose event loop hangs.
//!
//! Subtlety: the crate `sd-notify` only writes the text. Its own socket blocks while the receiver
//! is full, and cannot have an abstract address.

use std::ffi::OsStr;
use std::io;
use std::mem::discriminant;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use sd_notify::NotifyState;

use super::{platform, threads};

/// The time between two reports, unless the watchdog needs a shorter one.
const INTERVAL: Duration = Duration::from_secs(1);
const INTERVAL_MIN: Duration = Duration::from_millis(10);
/// Each report of a starting node lets the start take this much longer.
const START_EXTENSION_US: u32 = 30_000_000;

/// The connection to systemd. Without `NOTIFY_SOCKET`, it does nothing.
#[derive(Debug, Clone, Default)]
pub struct Systemd(Option<Arc<Mutex<Reporter>>>);

#[derive(Debug)]
struct Reporter {
    socket: UnixDatagram,
    address: SocketAddr,
    status: String,
    /// The states that systemd has not received yet, each at most once.
    unsent: Vec<NotifyState<'static>>,
    is_starting: bool,
    has_warned: bool,
}

impl Systemd {
    /// Reports that the node starts, and keeps the start from timing out until `serve` runs.
    #[must_use]
    pub fn start() -> Self {
        let Some(name) = std::env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty()) else {
            return Self::default();
        };
        let Ok(reporter) = Reporter::new(&name).inspect_err(warn) else { return Self::default() };
        let reporter = Arc::new(Mutex::new(reporter));
        let starting = Arc::clone(&reporter);
        threads::start("systemd", move || {
            while starting.lock().extend_start() {
                std::thread::sleep(INTERVAL);
            }
        });
        Self(Some(reporter))
    }

    /// Sets the line that `systemctl status` shows.
    pub fn set_status(&self, status: &str) {
        self.report(status, []);
    }

    /// Reports that the start is complete. Then feeds the watchdog and reports `status`, for ever.
    /// This future must run on the event loop.
    pub async fn serve(self, status: impl Fn() -> String) {
        let Some(reporter) = &self.0 else { return };
        reporter.lock().is_starting = false;
        self.report(&status(), [NotifyState::Ready]);
        let watchdog = sd_notify::watchdog_enabled().filter(|limit| !limit.is_zero());
        let interval = watchdog.map_or(INTERVAL, |limit| (limit / 4).clamp(INTERVAL_MIN, INTERVAL));
        loop {
            tokio::time::sleep(interval).await;
            self.report(&status(), watchdog.map(|_| NotifyState::Watchdog));
        }
    }

    /// Reports that the node has begun to stop.
    pub fn stopping(&self) {
        self.report("not ready: this node stops", [NotifyState::Stopping]);
    }

    fn report(&self, status: &str, states: impl IntoIterator<Item = NotifyState<'static>>) {
        let Some(reporter) = &self.0 else { return };
        let mut reporter = reporter.lock();
        if reporter.status != status {
            status.clone_into(&mut reporter.status);
            // `send` fills in the text.
            reporter.add(NotifyState::Status(""));
        }
        for state in states {
            reporter.add(state);
        }
        reporter.send();
    }
}

impl Reporter {
    fn new(name: &OsStr) -> io::Result<Self> {
        let address = match name.as_bytes().strip_prefix(b"@") {
            Some(name) => platform::abstract_address(name)?,
            None => SocketAddr::from_pathname(name)?,
        };
        // The socket is not connected, because systemd may create its own again.
        let socket = UnixDatagram::unbound()?;
        socket.set_nonblocking(true)?;
        let (status, unsent) = (String::new(), Vec::new());
        Ok(Self { socket, address, status, unsent, is_starting: true, has_warned: false })
    }

    /// Asks for more time if the node still starts. Returns false otherwise.
    fn extend_start(&mut self) -> bool {
        if self.is_starting {
            self.add(NotifyState::ExtendTimeoutUsec(START_EXTENSION_US));
            self.send();
        }
        self.is_starting
    }

    fn add(&mut self, state: NotifyState<'static>) {
        self.unsent.retain(|earlier| discriminant(earlier) != discriminant(&state));
        self.unsent.push(state);
    }

    fn send(&mut self) {
        if self.unsent.is_empty() {
            return;
        }
        let line = |state: &NotifyState<'_>| match state {
            NotifyState::Status(_) => format!("{}\n", NotifyState::Status(&self.status)),
            state => format!("{state}\n"),
        };
        let message: String = self.unsent.iter().map(line).collect();
        match self.socket.send_to_addr(message.as_bytes(), &self.address) {
            Ok(_) => self.unsent.clear(),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock || self.has_warned => {}
            Err(error) => {
                self.has_warned = true;
                warn(&error);
            }
        }
    }
}

fn warn(error: &io::Error) {
    tracing::warn!("cannot report to systemd: {error}; check the variable NOTIFY_SOCKET");
}
