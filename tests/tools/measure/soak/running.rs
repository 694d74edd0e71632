//! What both modes of the soak test need to run their clients and their steps.

use std::sync::Arc;

use tokio::runtime::Runtime;

use super::faults::Soak;

pub(super) fn runtime() -> Runtime {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    runtime.expect("the system can start threads")
}

/// Runs `action`, and records a panic in it as a violation. A panic usually means that a wait in
/// `action` has timed out.
pub(super) fn catch_panic<T>(soak: &mut Soak, action: impl FnOnce(&mut Soak) -> T) -> Option<T> {
    let ledger = Arc::clone(&soak.ledger);
    let done = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| action(soak)));
    let failed = |panic: Box<dyn std::any::Any + Send>| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        ledger.violation(&text.unwrap_or_else(|| "the action panicked".to_owned()));
    };
    done.map_err(failed).ok()
}
