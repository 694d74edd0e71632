//! The tokio runtime of which each thread has its own.

use tokio::runtime::{self, Runtime};

pub(crate) fn new_runtime() -> Result<Runtime, String> {
    let built = runtime::Builder::new_current_thread().enable_all().build();
    built.map_err(|error| format!("cannot start the runtime: {error}"))
}
