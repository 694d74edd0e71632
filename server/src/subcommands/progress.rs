//! A line of progress on standard error, if that is a terminal.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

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
        bar.enable_steady_tick(Duration::from_millis(200));
    }
    bar
}
