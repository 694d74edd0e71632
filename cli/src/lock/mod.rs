//! `quorate lock` and `quorate elect`: run a program while a lock is held. The leader of an
//! election is the holder of a lock.
//!
//! Invariants:
//! - The program is started only while the lock is held.
//! - If the lease cannot be renewed, or this process is killed, the program and all its descendants
//!   end before the lease does. If the lock is taken away, they are stopped at once.
//! - If the program ends after Ctrl-C, Ctrl-\ or a signal that it does not ignore, its descendants
//!   are stopped before the lock is released. After a normal end they stay, because one may be a
//!   daemon.

mod descendants;
mod guard;
mod interrupts;
mod lease;
mod process_table;
mod program;
mod signals;

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::pin::pin;
use std::process::{ExitCode, ExitStatus};
use std::time::Duration;

use quorate_client::{KeptLock, Lock};
use rustix::process::Signal;
use tokio::sync::Notify;
use tokio::time::{sleep, sleep_until, timeout};

use self::guard::Guard;
pub(crate) use self::guard::run_if_guard;
use self::interrupts::Interrupts;
use self::lease::Lease;
use self::process_table::Process;
use self::program::{Program, STOP_TIMEOUT};
use self::signals::Signals;
pub(crate) use self::signals::leave_signals_to_main_thread;
use crate::arguments::{ElectArgs, LockArgs};
use crate::cells;
use crate::connection::Cluster;
use crate::error::{CliError, INTERNAL, LOCK_LOST, NOT_DONE, NOT_FOUND, NOT_RUNNABLE};
use crate::output::Screen;
use crate::waiting::WITHDRAW_TIMEOUT;

/// Acquires the lock, runs the program, and releases the lock.
pub(crate) async fn run(
    cluster: &mut Cluster,
    screen: &Screen,
    args: &LockArgs,
) -> Result<ExitCode, CliError> {
    args.check()?;
    let owner = args.owner.clone().unwrap_or_else(unique_owner);
    let (ttl, wait) = (Duration::from_millis(args.ttl()), Duration::from_millis(args.wait.unwrap_or(0)));
    let options = Lock::owned_by(owner.into_vec()).ttl(ttl).wait(wait);
    let client = cluster.client().await?;
    let mut runner = Runner::new(screen, &args.name, ttl)?;
    let stop = Notify::new();
    let mut request = pin!(client.lock_until(args.name.clone().into_vec(), options, stop.notified()));
    let granted = tokio::select! {
        granted = &mut request => granted?,
        signal = runner.signals.next() => {
            stop.notify_one();
            // A lock that was granted first has a named owner, so it would outlive this process.
            let withdraw = async { request.await.ok()??.unlock().await.ok() };
            let _ = timeout(WITHDRAW_TIMEOUT, withdraw).await;
            return Ok(ExitCode::from(128 + signal_number(signal)));
        }
    };
    let Some(kept) = granted else {
        let name = runner.name;
        let text = format!("lock {name} is held by another owner; wait longer with --wait, or retry later");
        return Err(CliError::new(NOT_DONE, text));
    };
    runner.run(kept, &args.program).await
}

/// Waits until this process leads the election, runs the program, and resigns.
pub(crate) async fn elect(
    cluster: &mut Cluster,
    screen: &Screen,
    args: &ElectArgs,
) -> Result<ExitCode, CliError> {
    let (address, ttl) = (args.address.clone().unwrap_or_else(host_name), Duration::from_millis(args.ttl));
    let client = cluster.client().await?;
    let mut runner = Runner::new(screen, &args.name, ttl)?;
    let kept = tokio::select! {
        kept = client.campaign(args.name.clone().into_vec(), &address, ttl) => kept?,
        // The client withdraws the candidate before it shuts down.
        signal = runner.signals.next() => return Ok(ExitCode::from(128 + signal_number(signal))),
    };
    runner.run(kept, &args.program).await
}

/// Runs a program under a lock.
struct Runner<'a> {
    screen: &'a Screen,
    /// The name of the lock, as errors show it.
    name: String,
    ttl: Duration,
    signals: Signals,
    interrupts: Interrupts,
}

impl<'a> Runner<'a> {
    /// From now on, signals such as SIGTERM do not end this process. They are passed to the program
    /// that runs while the lock is held.
    fn new(screen: &'a Screen, name: &OsStr, ttl: Duration) -> Result<Self, CliError> {
        let internal = |error: std::io::Error| CliError::internal(error.to_string());
        let (signals, interrupts) =
            (Signals::new().map_err(internal)?, Interrupts::watch().map_err(internal)?);
        Ok(Self { screen, name: cells::text(name.as_encoded_bytes()), ttl, signals, interrupts })
    }

    async fn run(mut self, kept: KeptLock, words: &[OsString]) -> Result<ExitCode, CliError> {
        let Some(mut lease) = Lease::begin(kept, self.ttl).await else {
            return Err(self.lost("its lease expired before the program started"));
        };
        let grace = lease.grace();
        let (mut guard, mut program) = match Guard::start(words, lease.token(), grace).await {
            Ok(started) => started,
            Err(error) => {
                lease.release().await;
                return Err(not_started(&words[0], &error));
            }
        };
        let (status, has_stopped_all) = self.supervise(&mut program, &mut guard, &mut lease).await?;
        let was_lost = lease.release().await;
        if !was_lost {
            return Ok(exit_code(status));
        }
        if !has_stopped_all {
            self.stop_all(&mut program, sleep(grace)).await;
        }
        let text =
            format!("lock {} was lost before the program exited ({status}); check its work", self.name);
        Err(CliError::new(LOCK_LOST, text))
    }

    /// Returns the exit status of the program, and true if its descendants were stopped.
    async fn supervise(
        &mut self,
        program: &mut Program,
        guard: &mut Guard,
        lease: &mut Lease,
    ) -> Result<(ExitStatus, bool), CliError> {
        self.signals.catch_ignored();
        let mut was_signalled = false;
        // With these codes, a wrapper reports that a signal for the whole group has killed its
        // child.
        let mut signal_codes = BTreeSet::new();
        let status = loop {
            tokio::select! {
                // A signal may also reach the program, and must be noticed before the end that it
                // causes.
                biased;
                signal = self.signals.next() => {
                    was_signalled |= !program.ignores(signal);
                    signal_codes.insert(128 + signal.as_raw());
                    self.interrupts.update();
                    if signal != Signal::INT || program.has_left_process_group() {
                        program.signal(signal);
                    }
                }
                status = guard.program_status() => match status {
                    Some(status) => {
                        program.note_end(status);
                        break status;
                    }
                    // The program must not run without its guard.
                    None => break ExitStatus::from_raw(Signal::KILL.as_raw()),
                },
                status = program.wait() => break status,
                (why, kill_at) = lease.end() => {
                    guard.withdraw_grace().await;
                    self.stop_all(program, sleep_until(kill_at)).await;
                    return Err(self.lost(why));
                }
            }
        };
        // The program has ended, so nothing tells whether it has ignored an unread signal.
        was_signalled |= self.interrupts.has_happened() || self.signals.unread().next().is_some();
        was_signalled |= status.code().is_some_and(|code| signal_codes.contains(&code));
        let stops_all = was_signalled || status.signal().is_some();
        if stops_all {
            let before_lease_ends = async {
                let (_, kill_at) = lease.end().await;
                guard.withdraw_grace().await;
                sleep_until(kill_at).await;
            };
            self.stop_all(program, async { _ = timeout(STOP_TIMEOUT, before_lease_ends).await }).await;
        }
        Ok((status, stops_all))
    }

    async fn stop_all(&self, program: &mut Program, grace: impl Future<Output = ()>) {
        let screen = self.screen;
        let descendants: Vec<String> = program.descendants().iter().map(Process::describe).collect();
        // The note comes last, because a write to a full pipe would delay the stop.
        match program.stop_all(grace).await {
            // Scripts parse the JSON error on the same stream.
            Ok(()) if descendants.is_empty() || screen.is_json() => {}
            Ok(()) => screen.note(&format!(
                "stopped the processes that the program had started, so that none runs without the lock: {}",
                descendants.join(", ")
            )),
            Err(why) => {
                screen.note(&format!("{why}; stop what is left yourself, because it runs without the lock"))
            }
        }
    }

    fn lost(&self, why: &str) -> CliError {
        let name = &self.name;
        let text =
            format!("lock {name} was lost ({why}), so the program was stopped; check for unfinished work");
        CliError::new(LOCK_LOST, text)
    }
}

/// Returns a unique owner name: host, process id and a random number.
fn unique_owner() -> OsString {
    use std::hash::{BuildHasher as _, Hasher as _};
    let chance = std::hash::RandomState::new().build_hasher().finish();
    format!("{}:{}:{chance:016x}", host_name(), std::process::id()).into()
}

fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

fn not_started(program: &OsStr, error: &std::io::Error) -> CliError {
    let is_missing = error.kind() == std::io::ErrorKind::NotFound;
    let text = format!("{} cannot be run: {error}; the lock is released", program.to_string_lossy());
    CliError::new(if is_missing { NOT_FOUND } else { NOT_RUNNABLE }, text)
}

fn signal_number(signal: Signal) -> u8 {
    u8::try_from(signal.as_raw()).unwrap_or(INTERNAL)
}

/// Returns the exit code of the program; 128 plus the signal if a signal ended it.
fn exit_code(status: ExitStatus) -> ExitCode {
    let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal));
    ExitCode::from(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(INTERNAL))
}
