//! The program that runs under a lock: waits for its end, and stops it with all its descendants.
//!
//! Both `quorate` and the guard have such a value, so each can stop the program if the other dies.
//! The guard is the program's parent, and collects its exit status.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, ExitStatus};
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, getpgid, getpgrp, kill_process, test_kill_process, wait};
use tokio::signal::unix::{self, SignalKind};
use tokio::time::{sleep, timeout};

use super::descendants::Descendants;
use super::process_table::{self, Process};
use super::signals;

/// How long a process may run after SIGTERM before it gets SIGKILL. Also the wait after that.
pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(10);
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// For `Descendants::needs_polling`.
const RUN_POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Program {
    id: u32,
    status: Option<ExitStatus>,
    child_ended: unix::Signal,
    descendants: Descendants,
}

impl Program {
    pub(super) fn start(command: &mut Command) -> io::Result<Self> {
        let child_ended = unix::signal(SignalKind::child())?;
        let descendants = Descendants::follow();
        Ok(Self { id: command.spawn()?.id(), status: None, child_ended, descendants })
    }

    pub(super) fn id(&self) -> u32 {
        self.id
    }

    /// Says that the started process is the guard, and that the program has this id.
    pub(super) fn continue_as(&mut self, id: u32) {
        self.descendants.spare_guard(std::mem::replace(&mut self.id, id));
    }

    /// Takes the exit status that the guard has collected.
    pub(super) fn note_end(&mut self, status: ExitStatus) {
        self.status = Some(status);
    }

    /// Waits for the end of the program itself. While the program has a guard, this only follows
    /// its descendants and its process group, and does not return.
    pub(super) async fn wait(&mut self) -> ExitStatus {
        loop {
            self.reap();
            if let Some(status) = self.status {
                return status;
            }
            tokio::select! {
                _ = self.child_ended.recv() => {}
                // This also finds the end if the parent has left SIGCHLD blocked.
                () = sleep(RUN_POLL_INTERVAL) => self.note_descendants(),
            }
            // Ctrl-Z would stop the renewals, but not such a program. The handler stays.
            if self.has_left_process_group() {
                let _ = unix::signal(SignalKind::from_raw(Signal::TSTP.as_raw()));
            }
        }
    }

    /// Collects the orphans that end after the program. Does not return.
    pub(super) async fn reap_orphans(&mut self) {
        loop {
            self.reap();
            let _ = timeout(RUN_POLL_INTERVAL, self.child_ended.recv()).await;
        }
    }

    pub(super) fn ignores(&self, signal: Signal) -> bool {
        process_table::has_own_proc() && signals::is_ignored_by(&self.id.to_string(), signal)
    }

    /// Returns true if the signals of the terminal miss the program, as they miss `timeout`.
    pub(super) fn has_left_process_group(&self) -> bool {
        let id = i32::try_from(self.id).ok().and_then(Pid::from_raw);
        getpgid(id).is_ok_and(|group| group != getpgrp())
    }

    /// Returns the running processes that the program has started, as far as they can be listed.
    pub(super) fn descendants(&mut self) -> Vec<Process> {
        let rows = self.descendants.refresh().unwrap_or_default();
        rows.into_iter().map(|row| row.process).filter(|process| process.id != self.id).collect()
    }

    /// Sends a signal to the program alone.
    pub(super) fn signal(&mut self, signal: Signal) {
        self.note_descendants();
        if self.is_running() {
            send(self.id, signal);
        }
    }

    /// Stops the program and its descendants: with SIGTERM, and after `grace` with SIGKILL. An
    /// error says what may still run.
    pub(super) async fn stop_all(&mut self, grace: impl Future<Output = ()>) -> Result<(), String> {
        let stopped = tokio::select! {
            biased;
            listed = self.stop_with(Signal::TERM) => Ok(listed),
            () = grace => {
                // The list is a moment old. On a busy machine, a new one could outlast the lease.
                self.descendants.last_found().for_each(|id| send(id, Signal::KILL));
                timeout(STOP_TIMEOUT, self.stop_with(Signal::KILL)).await
            }
        };
        if let Ok(listed) = stopped {
            return listed
                .map_err(|error| format!("cannot list the processes that the program has started: {error}"));
        }
        let left = self.descendants.refresh().unwrap_or_default();
        let id = left.first().map_or(self.id, |row| row.process.id);
        Err(format!("process {id} is still running after SIGKILL, and may belong to another user"))
    }

    /// Returns when the program has ended. Fails if its descendants could not be listed.
    async fn stop_with(&mut self, signal: Signal) -> io::Result<()> {
        let listed = self.signal_until_gone(signal).await;
        // The list may also hide the program, if that has changed its user.
        self.signal(signal);
        while self.is_running() {
            sleep(STOP_POLL_INTERVAL).await;
        }
        listed
    }

    fn is_running(&mut self) -> bool {
        self.reap();
        self.status.is_none() && pid(self.id).is_some_and(|id| test_kill_process(id) != Err(Errno::SRCH))
    }

    /// Signals each process once. What a process starts after SIGTERM is its clean-up, and is
    /// spared as long as that process runs.
    async fn signal_until_gone(&mut self, signal: Signal) -> io::Result<()> {
        let mut signalled = BTreeSet::new();
        loop {
            let mut rows = self.descendants.refresh()?;
            if rows.is_empty() {
                // One list can miss both a process that ends and its new child.
                rows = self.descendants.refresh()?;
            }
            self.reap();
            if rows.is_empty() {
                return Ok(());
            }
            let mut cleaning_up = BTreeSet::new();
            for row in rows {
                let is_spared = signalled.contains(&row.process) || cleaning_up.contains(&row.parent);
                if is_spared && signal == Signal::TERM {
                    cleaning_up.insert(row.process.id);
                } else {
                    send(row.process.id, signal);
                    // A suspended process could not handle the signal.
                    send(row.process.id, Signal::CONT);
                    signalled.insert(row.process);
                }
            }
            sleep(STOP_POLL_INTERVAL).await;
        }
    }

    fn note_descendants(&mut self) {
        if self.descendants.needs_polling() {
            let _ = self.descendants.refresh();
        }
    }

    /// Adopted orphans are collected too, or they would fill the process table.
    fn reap(&mut self) {
        while let Ok(Some((child, status))) = wait(WaitOptions::NOHANG) {
            if Some(child) == pid(self.id) {
                self.status.get_or_insert(ExitStatus::from_raw(status.as_raw()));
            }
        }
    }
}

pub(super) fn pid(id: u32) -> Option<Pid> {
    Pid::from_raw(id.try_into().ok()?)
}

fn send(id: u32, signal: Signal) {
    if let Some(pid) = pid(id) {
        // This fails if the process has ended, or belongs to another user.
        let _ = kill_process(pid, signal);
    }
}
