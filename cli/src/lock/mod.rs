//! `quorate lock NAME -- PROGRAM`: runs a program while a lock is held.
//!
//! Invariants:
//! - The program is started only while the lock is held.
//! - If the lock is lost, the program and all its descendants are stopped.
//! - If the program ends after Ctrl-C, Ctrl-\ or a signal that it does not ignore, its descendants
//!   are stopped before the lock is released. After a normal end they stay, because one may be a
//!   daemon.

mod descendants;
mod interrupts;
mod process_table;
mod program;
mod signals;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::pin::pin;
use std::process::{Command, ExitCode, ExitStatus};
use std::time::Duration;

use bytes::Bytes;
use quorate_client::{KeptLock, Lock};
use rustix::process::Signal;
use tokio::sync::Notify;
use tokio::time::timeout;

use self::interrupts::Interrupts;
use self::process_table::Process;
use self::program::Program;
use self::signals::Signals;
use crate::arguments::LockArgs;
use crate::connection::Cluster;
use crate::error::{CliError, INTERNAL, LOCK_LOST, NOT_DONE, NOT_FOUND, NOT_RUNNABLE};
use crate::output::Screen;
use crate::waiting::WITHDRAW_TIMEOUT;

const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);

/// Acquires the lock, runs the program, and releases the lock.
pub(crate) async fn run(
    cluster: &mut Cluster,
    screen: &Screen,
    args: &LockArgs,
) -> Result<ExitCode, CliError> {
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
    let interrupts = Interrupts::watch().map_err(|error| CliError::internal(error.to_string()))?;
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
        return Err(CliError::new(NOT_DONE, text));
    };
    let Some(kept) = held.keep(ttl).await? else {
        return Err(lost(&shown, "its lease expired before the program started"));
    };
    match start(args, kept.token()) {
        Ok(program) => supervise(program, kept, signals, interrupts, screen, &shown).await,
        Err(error) => {
            release(kept).await;
            Err(error)
        }
    }
}

async fn supervise(
    mut program: Program,
    kept: KeptLock,
    mut signals: Signals,
    mut interrupts: Interrupts,
    screen: &Screen,
    name: &str,
) -> Result<ExitCode, CliError> {
    signals.catch_ignored();
    let mut was_signalled = false;
    // With these codes, a wrapper reports that a signal for the whole group has killed its child.
    let mut signal_codes = BTreeSet::new();
    let status = loop {
        tokio::select! {
            // A signal may also reach the program, and must be noticed before the end that it
            // causes.
            biased;
            signal = signals.next() => {
                was_signalled |= !program.ignores(signal);
                signal_codes.insert(128 + signal.as_raw());
                interrupts.update();
                if signal != Signal::INT || program.has_left_process_group() {
                    program.signal(signal);
                }
            }
            status = program.wait() => break status,
            why = kept.lost() => {
                stop_all(&mut program, screen).await;
                return Err(lost(name, why));
            }
        }
    };
    was_signalled |= interrupts.has_happened();
    was_signalled |= status.code().is_some_and(|code| signal_codes.contains(&code));
    let stops_first = was_signalled || status.signal().is_some() || kept.is_lost();
    if stops_first {
        stop_all(&mut program, screen).await;
    }
    let was_lost = release(kept).await;
    if !was_lost {
        return Ok(exit_code(status));
    }
    if !stops_first {
        stop_all(&mut program, screen).await;
    }
    let text = format!("lock {name} was lost before the program exited ({status}); check its work");
    Err(CliError::new(LOCK_LOST, text))
}

async fn stop_all(program: &mut Program, screen: &Screen) {
    let descendants: Vec<String> = program.descendants().iter().map(Process::describe).collect();
    // The note comes last, because a write to a full pipe would delay the stop.
    match program.stop_all().await {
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

fn lost(name: &str, why: &str) -> CliError {
    let text = format!("lock {name} was lost ({why}), so the program was stopped; check for unfinished work");
    CliError::new(LOCK_LOST, text)
}

/// Releases the lock. If this fails, the lock is released when its lease ends. Returns true if it
/// was lost before, which the next renewal would have shown.
async fn release(kept: KeptLock) -> bool {
    let is_known_lost = kept.is_lost();
    match timeout(RELEASE_TIMEOUT, kept.unlock()).await {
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

fn start(args: &LockArgs, token: u64) -> Result<Program, CliError> {
    let (program, rest) = args.program.split_first().expect("there is a program");
    let started = Program::start(Command::new(program).args(rest).env("QUORATE_TOKEN", token.to_string()));
    started.map_err(|error| {
        let missing = error.kind() == std::io::ErrorKind::NotFound;
        let text = format!("{} cannot be run: {error}; the lock is released", program.to_string_lossy());
        CliError::new(if missing { NOT_FOUND } else { NOT_RUNNABLE }, text)
    })
}

fn signal_number(signal: Signal) -> u8 {
    u8::try_from(signal.as_raw()).unwrap_or(INTERNAL)
}

/// Returns the exit code of the program; 128 plus the signal if a signal ended it.
fn exit_code(status: ExitStatus) -> ExitCode {
    let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal));
    ExitCode::from(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(INTERNAL))
}
