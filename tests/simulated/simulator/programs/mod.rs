//! Programs that each check one property while the faults of the run go on (`parts/programs.rs`).

pub(crate) mod batch_reader;
pub(crate) mod cancelled_wait;
pub(crate) mod crashing_worker;
pub(crate) mod deleter;
pub(crate) mod durable_hash;
pub(crate) mod expired_job;
pub(crate) mod pipeline;
pub(crate) mod resubmitted_job;
pub(crate) mod steered_jobs;
pub(crate) mod strict_job;
pub(crate) mod throttles;
