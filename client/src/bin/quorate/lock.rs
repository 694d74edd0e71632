//! `quorate lock NAME -- PROGRAM`: runs a program while a lock is held.
//!
//! Invariant: the program is started only while the lock is held. If the lock is lost, then the
//! program gets SIGTERM, and SIGKILL if it does not end within `SHUTDOWN_TIMEOUT`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::pin::pin;
use std::process::{ExitCode, ExitStatus};
use std::time::Duration;

use bytes::Bytes;
use quorate_client::{KeptLock, Lock};
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::arguments::LockArgs;
use crate::connection::Cluster;
use crate::error::{CliError, INTERNAL, LOCK_LOST, NOT_FOUND, NOT_GRANTED, NOT_RUNNABLE};
use crate::waiting::WITHDRAW_TIMEOUT;

/// How long the program may run after SIGTERM before it gets SIGKILL. Also the time limit for
/// releasing the lock.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// Acquires the lock, runs the program, and releases the lock.
pub(crate) async fn run(cluster: &mut Cluster, args: &LockArgs) -> Result<ExitCode, CliError> {
    args.check()?;
    let name = Bytes::from(args.name.clone().into_vec());
    let shown = name.escape_ascii().to_string();
    let owner = args.owner.clone().unwrap_or_else(unique_owner);
    let (ttl, wait) = (Duration::from_millis(args.ttl()), Duration::from_millis(args.wait.unwrap_or(0)));
    let options = Lock::owned_by(owner.into_vec()).ttl(ttl).wait(wait);
    let client = cluster.client().await?;
    // From now on, signals such as SIGTERM do not end this process. They are passed to the program
    // that runs while the lock is held.
    let mut signals = Signals::new().map_err(|error| CliError::internal(error.to_string()))?;
    let stop = Notify::new();
    let mut request = pin!(client.lock_until(name, options, stop.notified()));
    let granted = tokio::select! {
        granted = &mut request => granted?,
        signal = signals.next() => {
            stop.notify_one();
            // A lock that was granted first has a named owner, so it would outlive this process.
            let withdraw = async { request.await.ok()??.unlock().await.ok() };
            let _ = timeout(WITHDRAW_TIMEOUT, withdraw).await;
            return Ok(ExitCode::from(128 + signal_number(signal)));
        }
    };
    let Some(held) = granted else {
        let text = format!("lock {shown} is held by another owner; wait longer with --wait, or retry later");
        return Err(CliError::new(NOT_GRANTED, text));
    };
    let Some(mut kept) = held.keep(ttl).await? else {
        return Err(lost(&shown, "its lease ended before the program started"));
    };
    let child = start(args, kept.token());
    let mut child = match child {
        Ok(child) => child,
        Err(error) => {
            release(kept).await;
            return Err(error);
        }
    };
    let why = loop {
        tokio::select! {
            status = child.wait() => {
                let was_lost = release(kept).await;
                let status = status.map_err(|error| CliError::internal(error.to_string()))?;
                if was_lost {
                    let text = format!("lock {shown} was lost before the program ended ({status}); check its work");
                    return Err(CliError::new(LOCK_LOST, text));
                }
                return Ok(exit_code(status));
            }
            why = kept.lost() => break why,
            signal = signals.next() => send_signal(&child, signal),
        }
    };
    send_signal(&child, Some(Signal::TERM));
    if timeout(SHUTDOWN_TIMEOUT, child.wait()).await.is_err() {
        let _ = child.kill().await;
    }
    Err(lost(&shown, why))
}

fn lost(name: &str, why: &str) -> CliError {
    let text = format!("lock {name} was lost ({why}), so the program was stopped; check for unfinished work");
    CliError::new(LOCK_LOST, text)
}

/// Releases the lock. If this fails, the lock is released when its lease ends. Returns true if it
/// was lost before, which the next renewal would have shown.
async fn release(kept: KeptLock) -> bool {
    let is_known_lost = kept.is_lost();
    match timeout(SHUTDOWN_TIMEOUT, kept.unlock()).await {
        Ok(Ok(was_held)) => !was_held,
        _ => is_known_lost,
    }
}

/// Returns a unique owner name: host, process id and a random number.
fn unique_owner() -> OsString {
    use std::hash::{BuildHasher as _, Hasher as _};
    let chance = std::hash::RandomState::new().build_hasher().finish();
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    format!("{host}:{}:{chance:016x}", std::process::id()).into()
}

fn start(args: &LockArgs, token: u64) -> Result<Child, CliError> {
    let (program, rest) = args.program.split_first().expect("there is a program");
    let child = Command::new(program).args(rest).env("QUORATE_TOKEN", token.to_string()).spawn();
    child.map_err(|error| {
        let missing = error.kind() == std::io::ErrorKind::NotFound;
        let text = format!("{} cannot be run: {error}; the lock is released", program.to_string_lossy());
        CliError::new(if missing { NOT_FOUND } else { NOT_RUNNABLE }, text)
    })
}

/// Signals that are passed to the program.
struct Signals {
    terminate: tokio::signal::unix::Signal,
    hangup: tokio::signal::unix::Signal,
    interrupt: tokio::signal::unix::Signal,
}

impl Signals {
    fn new() -> std::io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            hangup: signal(SignalKind::hangup())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    /// Waits for a signal to pass on. Returns `None` for Ctrl-C, because the terminal sends it to
    /// the program itself.
    async fn next(&mut self) -> Option<Signal> {
        tokio::select! {
            _ = self.terminate.recv() => Some(Signal::TERM),
            _ = self.hangup.recv() => Some(Signal::HUP),
            _ = self.interrupt.recv() => None,
        }
    }
}

fn signal_number(signal: Option<Signal>) -> u8 {
    u8::try_from(signal.unwrap_or(Signal::INT).as_raw()).unwrap_or(INTERNAL)
}

fn send_signal(child: &Child, signal: Option<Signal>) {
    let pid = child.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw);
    if let (Some(pid), Some(signal)) = (pid, signal) {
        // Sending the signal fails if the program has already ended, which is harmless.
        let _ = kill_process(pid, signal);
    }
}

/// Returns the exit code of the program; 128 plus the signal if a signal ended it.
fn exit_code(status: ExitStatus) -> ExitCode {
    let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal));
    ExitCode::from(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(INTERNAL))
}
