//! Typed jobs with results, durable steps, messages, children and schedules.

mod calls;
mod client;
mod commits;
mod context;
mod delivery;
mod error;
mod format;
mod guard;
mod job;
mod lease;
mod nulls;
mod options;
mod progress;
mod steps;
mod supply;
mod task;
mod values;
mod worker;

pub use client::TaskClient;
pub use context::JobContext;
pub use error::{BoxError, HandlerError, Postpone, Reject, Retry, TaskError};
pub use job::{Child, TaskJob};
pub use options::{Spawn, Submit};
pub use task::Task;
pub use worker::TaskWorker;
