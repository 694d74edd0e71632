//! The runner of all handlers. It needs no Cargo feature, because plain topics need none.
//!
//! `app` makes a `run` of the `settings` of its handlers. The `slots` of that run take jobs from a
//! `supply` for each handler, and `delivery` takes one job from its handler to its `answer`.

pub(crate) mod answer;
pub(crate) mod app;
pub(crate) mod commits;
mod consumer;
mod context;
pub(crate) mod delivery;
pub(crate) mod failure;
pub(crate) mod health;
pub(crate) mod identity;
mod job;
mod job_lock;
mod lease;
mod lock_calls;
mod lock_waiters;
mod locks;
mod pending;
pub(crate) mod plain;
mod presence;
mod ready;
pub(crate) mod rules;
mod run;
pub(crate) mod settings;
mod slot;
mod slot_calls;
mod slots;
mod supply;

pub use job::{Job, JobError};
pub use job_lock::JobLock;
pub use plain::Worker;
