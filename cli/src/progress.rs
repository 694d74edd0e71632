//! A line of progress on standard error, if that is a terminal.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

/// Dropping this value removes the line.
#[derive(Debug)]
pub(crate) struct Progress(ProgressBar);

impl Progress {
    pub(crate) fn start() -> Self {
        Self(ProgressBar::no_length())
    }

    /// Begins a step whose length is unknown.
    pub(crate) fn wait(&self, what: String) {
        self.begin(what, "{spinner} {msg} ({elapsed})", 0);
    }

    /// Begins a step that `advance` counts.
    pub(crate) fn copy(&self, what: String, bytes: u64) {
        self.begin(what, "{msg} [{wide_bar}] {bytes} of {total_bytes}, {bytes_per_sec}", bytes);
    }

    /// Begins a step in which `advance` counts things, such as keys.
    pub(crate) fn count(&self, what: String, things: &str, total: Option<u64>) {
        let template = match total {
            Some(_) => {
                format!("{{msg}} [{{wide_bar}}] {{human_pos}} of {{human_len}} {things}, {{eta}} left")
            }
            None => format!("{{spinner}} {{msg}}: {{human_pos}} {things} ({{elapsed}})"),
        };
        self.begin(what, &template, total.unwrap_or(0));
    }

    pub(crate) fn advance(&self, amount: usize) {
        self.0.inc(amount as u64);
    }

    pub(crate) fn is_hidden(&self) -> bool {
        self.0.is_hidden()
    }

    /// Removes the line while `print` runs.
    pub(crate) fn suspend(&self, print: impl FnOnce()) {
        self.0.suspend(print);
    }

    fn begin(&self, what: String, template: &str, length: u64) {
        let style = ProgressStyle::with_template(template).expect("the template is valid");
        self.0.set_style(style.progress_chars("=> ").tick_chars("-\\|/ "));
        self.0.set_message(what);
        self.0.reset();
        self.0.set_length(length);
        self.0.force_draw();
        if !self.0.is_hidden() {
            self.0.enable_steady_tick(Duration::from_millis(200));
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}
