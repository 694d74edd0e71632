//! A line of progress on standard error, if that is a terminal.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use quorate_engine::snapshot::LoadCounter;

use crate::os::output::STDERR;
use crate::os::threads::Repeater;

const REDRAW_INTERVAL: Duration = Duration::from_millis(200);
/// Without a terminal, a restore prints a line after this many of those intervals.
const INTERVALS_PER_LINE: u32 = 50;

static RESTORED_BYTES: AtomicU64 = AtomicU64::new(0);
/// Counts what a restore has loaded. It also counts what it has written, with `note_written`.
pub(super) const RESTORE_COUNTER: LoadCounter = LoadCounter(Some(&RESTORED_BYTES));

pub(super) fn note_written(bytes: usize) {
    RESTORED_BYTES.fetch_add(bytes as u64, Ordering::Relaxed);
}

/// Shows a restore of this many bytes, which are first loaded and then written, until the result is
/// dropped. A container has no terminal, so there a long restore prints lines.
pub(super) fn of_restore(bytes: u64) -> Repeater {
    let bar = start("restoring", "{msg} [{wide_bar}] {percent} %, {elapsed}", 2 * bytes);
    let mut intervals = 0u32;
    Repeater::start("progress", REDRAW_INTERVAL, move || {
        let done_bytes = RESTORED_BYTES.load(Ordering::Relaxed).min(2 * bytes);
        bar.set_position(done_bytes);
        intervals += 1;
        if bar.is_hidden() && intervals.is_multiple_of(INTERVALS_PER_LINE) {
            let percent = 50 * done_bytes / bytes.max(1);
            STDERR.print(format!("restoring {} MiB: {percent} %\n", bytes >> 20).as_bytes());
        }
    })
}

/// Shows the bytes of a phase. Dropping the result removes the line.
pub(super) fn of_bytes(what: &'static str, bytes: u64) -> ProgressBar {
    start(what, "{msg} [{wide_bar}] {bytes} of {total_bytes}, {bytes_per_sec}", bytes)
}

/// Shows how many shards are done. Dropping the result removes the line.
pub(super) fn of_shards(what: &'static str, shards: u64) -> ProgressBar {
    start(what, "{msg} [{wide_bar}] {pos} of {len} shards, {elapsed}", shards)
}

/// Shows a phase whose length is unknown. Dropping the result removes the line.
pub(super) fn of_phase(what: &'static str) -> ProgressBar {
    start(what, "{msg}, {elapsed}", 0)
}

fn start(what: &'static str, template: &str, length: u64) -> ProgressBar {
    let style = ProgressStyle::with_template(template).expect("the template is valid").progress_chars("=> ");
    let bar =
        ProgressBar::new(length).with_style(style).with_message(what).with_finish(ProgressFinish::AndClear);
    if !bar.is_hidden() {
        bar.force_draw();
        bar.enable_steady_tick(REDRAW_INTERVAL);
    }
    bar
}
