//! Standard error and standard output, whose reader must not be able to end or stall the process.
//!
//! Lines wait in a queue, and a thread writes them. A line that cannot be written is dropped and
//! counted, for example if the reader has ended or the disk is full.
//!
//! Invariants:
//! - A full queue drops its oldest lines. So it always has the reason why the process ends.
//! - All callers together wait at most `WAIT_MAX_US` in each second.
//!
//! Subtlety: within this limit, a caller waits until its line is written. So an event is usually in
//! the log before a client learns of it, and before a SIGKILL can lose the line. The crate
//! `tracing-appender` does not wait, drops the newest lines, and does not count failed writes.

use std::collections::VecDeque;
use std::io;
use std::os::fd::BorrowedFd;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rustix::io::Errno;

use super::clock;

/// The maximum size of the lines that wait. A single line may be larger.
const QUEUE_BYTES_MAX: usize = 1 << 20;
const WAIT_MAX_US: u64 = 20_000;
const SECOND_US: u64 = 1_000_000;
/// The time limit for the last lines of a process that ends.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause before another write to a full pipe that the parent process has made non-blocking.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// Standard error, which is the log of a node.
pub static STDERR: Output = Output::new(rustix::stdio::stderr());
/// Standard output.
pub static STDOUT: Output = Output::new(rustix::stdio::stdout());

/// A file to which a thread writes lines.
#[derive(Debug)]
pub struct Output {
    file: BorrowedFd<'static>,
    /// This is not a mutex of parking_lot, because `drain` runs after the thread-local values of
    /// the exiting thread are gone.
    queue: Mutex<Queue>,
    line_added: Condvar,
    queue_drained: Condvar,
}

#[derive(Debug)]
struct Queue {
    lines: VecDeque<Vec<u8>>,
    bytes: usize,
    dropped: u64,
    has_thread: bool,
    /// True while a line waits or is being written.
    is_busy: bool,
    /// The present second of the monotonic clock, and how long callers have waited in it.
    second: u64,
    waited_us: u64,
}

impl Output {
    const fn new(file: BorrowedFd<'static>) -> Self {
        let queue = Queue {
            lines: VecDeque::new(),
            bytes: 0,
            dropped: 0,
            has_thread: false,
            is_busy: false,
            second: 0,
            waited_us: 0,
        };
        Self { file, queue: Mutex::new(queue), line_added: Condvar::new(), queue_drained: Condvar::new() }
    }

    /// Prints text that ends with a line break, or drops it.
    pub fn print(&'static self, line: &[u8]) {
        let mut queue = self.lock();
        if !queue.has_thread {
            let thread = std::thread::Builder::new().name("output".into());
            queue.has_thread = thread.spawn(|| self.write_lines()).is_ok();
        }
        if !queue.has_thread {
            // No node starts without threads, and this line probably says so.
            queue.dropped += u64::from(self.write_all(line) < line.len());
            return;
        }
        queue.push(line);
        if std::mem::replace(&mut queue.is_busy, true) {
            return;
        }
        self.line_added.notify_one();
        let begin = clock::mono();
        if queue.second != begin / SECOND_US {
            queue.second = begin / SECOND_US;
            queue.waited_us = 0;
        }
        if let Some(left_us) = WAIT_MAX_US.checked_sub(queue.waited_us) {
            let mut queue = self.wait_until_drained(queue, Duration::from_micros(left_us));
            queue.waited_us += clock::mono() - begin;
        }
    }

    /// Waits until all lines are written or dropped, but at most for `DRAIN_TIMEOUT`.
    pub fn drain(&self) {
        drop(self.wait_until_drained(self.lock(), DRAIN_TIMEOUT));
    }

    /// Returns the number of lines that were dropped since the process started.
    #[must_use]
    pub fn dropped_lines(&self) -> u64 {
        self.lock().dropped
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wait_until_drained<'a>(&self, queue: MutexGuard<'a, Queue>, limit: Duration) -> MutexGuard<'a, Queue> {
        let waited = self.queue_drained.wait_timeout_while(queue, limit, |queue| queue.is_busy);
        waited.unwrap_or_else(PoisonError::into_inner).0
    }

    fn write_lines(&self) {
        let mut reported = 0;
        // True if the file ends within a line, because only a part of that line was written.
        let mut is_torn = false;
        loop {
            let mut line = self.next_line();
            if is_torn {
                line.insert(0, b'\n');
            }
            let written = self.write_all(&line);
            is_torn = line[..written].last().map_or(is_torn, |&last| last != b'\n');
            let mut queue = self.lock();
            if written < line.len() {
                queue.dropped += 1;
            } else if queue.lines.is_empty() && queue.dropped > reported {
                let count = queue.dropped - reported;
                reported = queue.dropped;
                drop(queue);
                tracing::warn!("{count} log lines were dropped, because standard error did not accept them");
            }
        }
    }

    fn next_line(&self) -> Vec<u8> {
        let mut queue = self.lock();
        loop {
            if let Some(line) = queue.pop() {
                return line;
            }
            queue.is_busy = false;
            self.queue_drained.notify_all();
            queue = self.line_added.wait(queue).unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Writes until the end of `bytes`, or until an error. Returns the number of written bytes.
    fn write_all(&self, bytes: &[u8]) -> usize {
        let mut written = 0;
        while written < bytes.len() {
            match rustix::io::write(self.file, &bytes[written..]) {
                Ok(count @ 1..) => written += count,
                Err(Errno::INTR | Errno::AGAIN) => std::thread::sleep(RETRY_PAUSE),
                Ok(0) | Err(_) => break,
            }
        }
        written
    }
}

impl Queue {
    fn push(&mut self, line: &[u8]) {
        while self.bytes + line.len() > QUEUE_BYTES_MAX && self.pop().is_some() {
            self.dropped += 1;
        }
        self.bytes += line.len();
        self.lines.push_back(line.to_vec());
    }

    fn pop(&mut self) -> Option<Vec<u8>> {
        self.lines.pop_front().inspect(|line| self.bytes -= line.len())
    }
}

/// The writer for `tracing`, which passes each event in one call.
impl io::Write for &'static Output {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.print(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
