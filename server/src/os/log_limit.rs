//! Turns a flood of log lines that clients cause into a count.
//!
//! The lines of each subject are counted separately. The caller formats a line only if `admits`
//! returns true. With `--log-level debug`, all lines are logged.
//!
//! Invariants:
//! - A line is logged if the last one of its subject was at least `PAUSE_US` ago.
//! - Each line that is left out is counted, and the count is logged within `WINDOW_US`.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use quorate_engine::effect;
use tracing::Level;

use super::clock;

const WINDOW_US: u64 = 10_000_000;
/// The number of lines of one subject in a window.
const LINES_MAX: u64 = 100;
/// The number of lines in the window after one with more than `LINES_MAX`. They serve as examples.
const FLOOD_LINES_MAX: u64 = 5;
const PAUSE_US: u64 = 1_000_000;

/// The log belongs to the process, and so does its limit.
static WINDOWS: Mutex<BTreeMap<&'static str, Window>> = Mutex::new(BTreeMap::new());

/// The recent lines of one subject.
#[derive(Debug)]
struct Window {
    level: Level,
    end_us: u64,
    lines_max: u64,
    lines: u64,
    omitted: u64,
    last_us: u64,
}

impl Window {
    fn new(now: u64, level: Level) -> Self {
        Self { level, end_us: now + WINDOW_US, lines_max: LINES_MAX, lines: 0, omitted: 0, last_us: now }
    }

    fn admits(&mut self, now: u64) -> bool {
        self.lines += 1;
        let follows_pause = now >= std::mem::replace(&mut self.last_us, now) + PAUSE_US;
        let is_admitted = self.lines <= self.lines_max || follows_pause;
        self.omitted += u64::from(!is_admitted);
        is_admitted
    }

    /// Begins the next window, and returns the number of lines that this one has left out.
    fn restart(&mut self, now: u64) -> u64 {
        let lines_max = if self.lines > LINES_MAX { FLOOD_LINES_MAX } else { LINES_MAX };
        let next = Self { lines_max, last_us: self.last_us, ..Self::new(now, self.level) };
        std::mem::replace(self, next).omitted
    }
}

/// The limit for advice that a program would cause with each of its requests. Nothing is counted.
pub(crate) struct OnceAMinute {
    next_us: AtomicU64,
}

impl OnceAMinute {
    const INTERVAL_US: u64 = 60_000_000;

    pub(crate) const fn new() -> Self {
        Self { next_us: AtomicU64::new(0) }
    }

    /// Returns true if the caller may log its line now.
    pub(crate) fn is_due(&self) -> bool {
        let now = clock::mono();
        let postpone = |next| (now >= next).then_some(now + Self::INTERVAL_US);
        self.next_us.try_update(Ordering::Relaxed, Ordering::Relaxed, postpone).is_ok()
    }
}

/// Returns true if the caller may log a line about `subject`. Otherwise counts the line.
#[must_use]
pub fn admits(level: Level, subject: &'static str) -> bool {
    let max_level = tracing::level_filters::LevelFilter::current();
    if level > max_level || max_level >= Level::DEBUG {
        return level <= max_level;
    }
    let now = clock::mono();
    WINDOWS.lock().entry(subject).or_insert_with(|| Window::new(now, level)).admits(now)
}

/// Logs a warning about `subject`, or counts it.
pub fn warn(subject: &'static str, line: impl Display) {
    log(Level::WARN, subject, line);
}

/// Logs a line about `subject`, or counts it.
pub fn log(level: Level, subject: &'static str, line: impl Display) {
    if admits(level, subject) {
        write(level, line);
    }
}

/// Logs the counts of the windows that have ended, or of all windows if the node stops.
pub fn log_counts(now: u64, is_stopping: bool) {
    for (subject, window) in
        WINDOWS.lock().iter_mut().filter(|(_, window)| is_stopping || now >= window.end_us)
    {
        let (omitted, seconds) = (window.restart(now), WINDOW_US / 1_000_000);
        if omitted > 0 {
            let line = format_args!(
                "{omitted} more lines about \"{subject}\" in the last {seconds} s were only counted; --log-level debug \
                 logs all"
            );
            write(window.level, line);
        }
    }
}

/// Converts the level of a line of the engine.
#[must_use]
pub fn level_of(level: effect::Level) -> Level {
    match level {
        effect::Level::Debug => Level::DEBUG,
        effect::Level::Info => Level::INFO,
        effect::Level::Warn => Level::WARN,
    }
}

/// Logs a line without a limit.
pub fn write(level: Level, line: impl Display) {
    match level {
        Level::ERROR | Level::WARN => tracing::warn!("{line}"),
        Level::INFO => tracing::info!("{line}"),
        _ => tracing::debug!("{line}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the lines of one window: those that are logged, and those that are counted.
    fn run(window: &mut Window, interval_us: usize) -> (usize, u64) {
        let end_us = window.end_us;
        let logged =
            (end_us - WINDOW_US..end_us).step_by(interval_us).filter(|now| window.admits(*now)).count();
        (logged, window.restart(end_us))
    }

    #[test]
    fn a_flood_is_counted_and_a_low_rate_is_logged() {
        let mut window = Window::new(0, Level::INFO);
        assert_eq!(run(&mut window, 100_000), (100, 0));
        assert_eq!(run(&mut window, 1000), (100, 9900));
        assert_eq!(run(&mut window, 1000), (5, 9995));
        assert_eq!(run(&mut window, 1_000_000), (10, 0), "single lines are logged even after a flood");
        assert_eq!(run(&mut window, 100_000), (100, 0));
    }
}
