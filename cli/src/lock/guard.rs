//! The guard: a second process, which is the parent of the program. If `quorate` is killed, the
//! guard stops the program and its descendants.
//!
//! The two processes share a socket, which is the guard's standard input:
//! 1. `quorate` sends its own standard input, for the program.
//! 2. The guard reports the id of the program, or minus the error number. Later it reports the
//!    program's exit status.
//! 3. `quorate` sends a byte when the lease is about to end.
//!
//! Invariant: `quorate` kills the guard before it closes the socket. So for the guard, the end of
//! the socket means that `quorate` has died.

use std::env;
use std::ffi::OsString;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Command, ExitCode, ExitStatus};
use std::time::Duration;

use rustix::io::{Errno, FdFlags, fcntl_setfd};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, recvmsg, sendmsg,
};
use rustix::process::{Signal, WaitOptions, getppid, kill_process, setpgid, wait, waitpid};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::sleep;

use super::process_table::has_own_proc;
use super::program::{Program, pid};
use super::signals::Signals;
use crate::error::INTERNAL;

/// The guard's name in the list of processes. `pkill -9 quorate` must not match it.
const NAME: &std::ffi::CStr = c"lock-guard";

/// The guard, as `quorate` sees it. Dropping this value kills the guard, and not the program.
pub(super) struct Guard {
    id: u32,
    socket: tokio::net::UnixStream,
    has_died: bool,
}

impl Guard {
    /// Starts a guard, which starts the program of these `words`. If `quorate` dies, the program
    /// has the time `grace` between SIGTERM and SIGKILL.
    pub(super) async fn start(
        words: &[OsString],
        token: u64,
        grace: Duration,
    ) -> io::Result<(Self, Program)> {
        let (socket, guard_socket) = UnixStream::pair()?;
        send_stdin(&socket)?;
        // This path also works after an upgrade has replaced the file.
        let own_path = if has_own_proc() {
            "/proc/self/exe".into()
        } else {
            env::current_exe().map_or_else(|_| env::args_os().next().unwrap_or_default(), Into::into)
        };
        let mut command = Command::new(own_path);
        command.arg0(NAME.to_string_lossy().as_ref()).arg(grace.as_millis().to_string()).args(words);
        command.env("QUORATE_TOKEN", token.to_string()).stdin(OwnedFd::from(guard_socket));
        let socket = asynchronous(socket)?;
        let mut program = Program::start(&mut command).map_err(not_started)?;
        drop(command);
        let mut guard = Self { id: program.id(), socket, has_died: false };
        let report = guard.socket.read_i32().await.map_err(not_started)?;
        program.continue_as(report.try_into().map_err(|_| io::Error::from_raw_os_error(-report))?);
        Ok((guard, program))
    }

    /// Waits for the end of the program, and returns its status. Returns `None` if the guard has
    /// been killed.
    pub(super) async fn program_status(&mut self) -> Option<ExitStatus> {
        // The guard sends the four bytes at once, so a cancelled read loses none.
        let status = self.socket.read_i32().await.ok();
        self.has_died = status.is_none();
        status.map(ExitStatus::from_raw)
    }

    /// From now on, the guard kills the program at once if `quorate` dies.
    pub(super) async fn withdraw_grace(&mut self) {
        let _ = self.socket.write_u8(0).await;
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        if let Some(id) = pid(self.id).filter(|_| !self.has_died) {
            let _ = kill_process(id, Signal::KILL).and_then(|()| waitpid(Some(id), WaitOptions::empty()));
        }
        // This process has inherited the ended orphans that the guard had not yet collected.
        while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {}
    }
}

fn not_started(error: io::Error) -> io::Error {
    io::Error::other(format!("the process that watches it has not started ({error})"))
}

fn asynchronous(socket: UnixStream) -> io::Result<tokio::net::UnixStream> {
    socket.set_nonblocking(true)?;
    tokio::net::UnixStream::from_std(socket)
}

fn send_stdin(socket: &UnixStream) -> io::Result<()> {
    let (stdin, mut space) = (io::stdin(), [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))]);
    let (descriptors, mut message) = ([stdin.as_fd()], SendAncillaryBuffer::new(&mut space));
    message.push(SendAncillaryMessage::ScmRights(&descriptors));
    sendmsg(socket, &[IoSlice::new(&[0])], &mut message, SendFlags::empty())?;
    Ok(())
}

fn receive_stdin(socket: &UnixStream) -> io::Result<OwnedFd> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut message = RecvAncillaryBuffer::new(&mut space);
    recvmsg(socket, &mut [IoSliceMut::new(&mut [0])], &mut message, RecvFlags::empty())?;
    let Some(RecvAncillaryMessage::ScmRights(mut descriptors)) = message.drain().next() else {
        return Err(Errno::BADF.into());
    };
    let stdin = descriptors.next().ok_or(Errno::BADF)?;
    fcntl_setfd(&stdin, FdFlags::CLOEXEC)?;
    Ok(stdin)
}

/// Does the work of the guard if this process is one. Otherwise returns `None`.
pub(crate) fn run_if_guard() -> Option<ExitCode> {
    let words: Vec<OsString> = env::args_os().collect();
    let [name, grace_ms, program, rest @ ..] = &words[..] else { return None };
    if name.as_encoded_bytes() != NAME.to_bytes() {
        return None;
    }
    let grace = Duration::from_millis(grace_ms.to_str()?.parse().ok()?);
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::set_name(NAME);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let result = runtime.and_then(|runtime| runtime.block_on(guard(Command::new(program).args(rest), grace)));
    Some(result.map_or(ExitCode::from(INTERNAL), |()| ExitCode::SUCCESS))
}

async fn guard(command: &mut Command, grace: Duration) -> io::Result<()> {
    let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    command.stdin(receive_stdin(&socket)?);
    let (mut socket, parent, mut signals) = (asynchronous(socket)?, getppid(), Signals::new()?);
    let mut program = match Program::start(command) {
        Ok(program) => program,
        Err(error) => {
            return socket.write_i32(-error.raw_os_error().unwrap_or(Errno::INVAL.raw_os_error())).await;
        }
    };
    // The signals for the group of `quorate` and the program, also SIGKILL, must miss the guard.
    let _ = setpgid(None, None);
    signals.catch_ignored();
    // A write fails only if `quorate` has died, which the next read shows.
    let _ = socket.write_u32(program.id()).await;
    // A script means `quorate` when it sends a signal to its parent.
    let forward = |signal| _ = parent.map(|parent| kill_process(parent, signal));
    let (mut grace, mut has_ended) = (grace, false);
    loop {
        let program_end = async {
            if has_ended {
                program.reap_orphans().await;
            }
            program.wait().await
        };
        tokio::select! {
            // `quorate` must get a signal before the end of the program that has sent it.
            biased;
            read = socket.read_u8() => match read {
                Ok(_) => grace = Duration::ZERO,
                Err(_) => break,
            },
            signal = signals.next() => forward(signal),
            status = program_end => {
                has_ended = true;
                signals.unread().for_each(forward);
                let _ = socket.write_i32(status.into_raw()).await;
            }
        }
    }
    program.stop_all(sleep(grace)).await.map_err(io::Error::other)
}
