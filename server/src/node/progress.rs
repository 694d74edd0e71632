//! Shows in the log how far a start and a catch-up are. Short ones log nothing.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_engine::engine::CatchUp;
use quorate_engine::journal::Recovered;
use quorate_engine::snapshot::LoadCounter;

use crate::os::systemd::Systemd;
use crate::os::threads::Repeater;
use crate::shared_state::Shared;

pub(super) const LOADING_STATUS: &str = "loading the data directory";
const INTERVAL: Duration = Duration::from_secs(2);

static LOADED_BYTES: AtomicU64 = AtomicU64::new(0);
/// 0 while the node checks its files.
static STORED_BYTES: AtomicU64 = AtomicU64::new(0);

/// Reports the progress of the start to the log and to systemd, until the result is dropped.
pub(super) fn show_start(systemd: Systemd) -> Repeater {
    Repeater::start("progress", INTERVAL, move || {
        let line = describe_start(LOADED_BYTES.load(Ordering::Relaxed), STORED_BYTES.load(Ordering::Relaxed));
        tracing::info!("{line}");
        systemd.set_status(&line);
    })
}

/// Notes that the engine begins to load these files, and returns the counter for it.
pub(super) fn begin_load(recovered: &Recovered) -> LoadCounter {
    let files =
        recovered.snapshots.values().chain(recovered.messages.values().flat_map(|files| files.values()));
    LOADED_BYTES.store(0, Ordering::Relaxed);
    STORED_BYTES.store(files.map(|file| file.len() as u64).sum(), Ordering::Relaxed);
    LoadCounter(Some(&LOADED_BYTES))
}

fn describe_start(loaded_bytes: u64, stored_bytes: u64) -> String {
    if stored_bytes == 0 {
        return format!("{LOADING_STATUS}: checking the journal and the snapshots");
    }
    format!("{LOADING_STATUS}: {}", fraction(loaded_bytes, stored_bytes))
}

/// Logs each change of a catch-up that lasts longer than `INTERVAL`, until the node stops.
pub(super) async fn log_catch_up(shared: Arc<Shared>) {
    let (mut earlier, mut has_logged) = (CatchUp::default(), false);
    loop {
        tokio::time::sleep(INTERVAL).await;
        let (progress, is_caught_up) = {
            let counts = shared.counts.lock();
            (counts.catch_up, counts.is_caught_up)
        };
        if ![CatchUp::default(), progress].contains(&earlier) && progress != CatchUp::default() {
            tracing::info!("this node catches up: {}", describe_catch_up(progress));
            has_logged = true;
        } else if has_logged && is_caught_up {
            tracing::info!("this node is up to date");
            has_logged = false;
        }
        earlier = progress;
    }
}

fn describe_catch_up(progress: CatchUp) -> String {
    match progress {
        CatchUp { snapshots: 0, entries, .. } => format!("{entries} log entries remain"),
        CatchUp { fetched_bytes, total_bytes: Some(total_bytes), .. } => {
            format!("it has fetched {} of snapshots", fraction(fetched_bytes, total_bytes))
        }
        CatchUp { fetched_bytes, .. } => {
            format!(
                "it has fetched {} MiB of snapshots; quorate status shows their size",
                fetched_bytes >> 20
            )
        }
    }
}

fn fraction(done_bytes: u64, all_bytes: u64) -> String {
    format!("{} of {} MiB ({} %)", done_bytes >> 20, all_bytes >> 20, 100 * done_bytes / all_bytes.max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_say_how_much_is_done() {
        assert!(describe_start(0, 0).ends_with("checking the journal and the snapshots"));
        assert_eq!(describe_start(50 << 20, 200 << 20), "loading the data directory: 50 of 200 MiB (25 %)");
        let replay = CatchUp { entries: 7, ..CatchUp::default() };
        assert_eq!(describe_catch_up(replay), "7 log entries remain");
        let fetch = CatchUp { snapshots: 1, fetched_bytes: 3 << 20, total_bytes: Some(4 << 20), ..replay };
        assert_eq!(describe_catch_up(fetch), "it has fetched 3 of 4 MiB (75 %) of snapshots");
    }
}
