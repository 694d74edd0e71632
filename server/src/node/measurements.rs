//! Passes the sizes of the process and of its files to the engine, which reports them by kind.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_engine::effect::Input;
use quorate_engine::usage::{MeasuredFiles, Measurements};
use tokio::task::spawn_blocking;

use crate::client::registry::ClientRegistry;
use crate::memory;
use crate::os::clock;
use crate::shared_state::Shared;
use crate::storage::measure_files;

const INTERVAL: Duration = Duration::from_millis(250);
const FILES_INTERVAL_US: u64 = 1_000_000;
/// The memory of an idle connection, in all parts of the node.
const CONNECTION_BYTES: usize = 2 << 10;

/// Runs until the node stops. On a disk that hangs, only the sizes of the files get old.
pub(super) async fn report(data_dir: PathBuf, shared: Arc<Shared>, clients: Arc<ClientRegistry>) {
    let start_walk = || {
        let path = data_dir.clone();
        spawn_blocking(move || measure_files(&path))
    };
    let (mut files, mut walk, mut next_walk_us) = (MeasuredFiles::default(), None, 0);
    loop {
        if walk.is_none() && clock::mono() >= next_walk_us {
            walk = Some(start_walk());
            next_walk_us = clock::mono() + FILES_INTERVAL_US;
        }
        let measured = Measurements {
            memory: memory::measured(),
            files,
            client_bytes: (shared.client_memory.usage().bytes + clients.len() * CONNECTION_BYTES) as u64,
            cache_bytes: shared.read_cache.counts().bytes as u64,
        };
        shared.engine_queue.post_urgent(Input::Measured(Box::new(measured)), 0);
        tokio::time::sleep(INTERVAL).await;
        if let Some(finished) = walk.take_if(|walk| walk.is_finished()) {
            files = finished.await.unwrap_or(files);
        }
    }
}
