//! Shows the progress of a measurement in one line of the terminal.

use indicatif::{ProgressBar, ProgressStyle};

use crate::load_generator::{self, Load, Progress};
use crate::recorder::Run;
use crate::report;
use crate::system_under_test::Target;
use crate::workload::Workload;

/// Measures a workload once. If the output is a terminal, it shows the progress.
pub(crate) fn measure<T: Target>(
    name: &str,
    target: &T,
    workload: &Workload,
    load: &Load,
) -> Result<Run, String> {
    measure_and_watch(name, target, workload, load, |_| {})
}

/// Like [`measure`], and also passes the progress to `watch`.
pub(crate) fn measure_and_watch<T: Target>(
    name: &str,
    target: &T,
    workload: &Workload,
    load: &Load,
    mut watch: impl FnMut(Progress<'_>),
) -> Result<Run, String> {
    let line = ProgressBar::new_spinner();
    line.set_style(ProgressStyle::with_template("{msg}").map_err(|error| error.to_string())?);
    let run = load_generator::measure(target, workload, load, |progress| {
        line.set_message(match progress {
            Progress::Preparation => format!("{name}: preparation"),
            Progress::WarmUp | Progress::Start => format!("{name}: warm-up"),
            Progress::Interval { point, errors, .. } => report::progress(name, point, errors),
            Progress::CleanUp => format!("{name}: clean-up"),
        });
        line.tick();
        watch(progress);
    });
    line.finish_and_clear();
    run
}
