//! Typed jobs with results, durable steps, messages, children and schedules.
//!
//! This module needs the Cargo feature `tasks`. The manual's page `docs/coding/rust.md` is its
//! guide.
//!
//! ```no_run
//! use std::time::Duration;
//! use quorate_client::Connector;
//! use quorate_client::tasks::{App, Submit, Task, TaskError, TaskJob};
//!
//! const DAY: Duration = Duration::from_secs(86_400);
//! // The types of the body, the result and the messages.
//! static ORDERS: Task<i64, (), bool> = Task::new("{shop}orders", DAY);
//!
//! async fn book(mut job: TaskJob<bool>, amount: i64) -> Result<(), TaskError> {
//!     // While the job waits, it occupies no worker.
//!     if job.receive("approval", DAY).await? == Some(true) {
//!         job.transaction(|tx| tx.incr("{shop}revenue", amount)); // Commits exactly once.
//!     }
//!     Ok(())
//! }
//!
//! # async fn example() -> Result<(), TaskError> {
//! let client = Connector::from_env()?.connect().await?;
//! let order = client.task(&ORDERS).submit(&12, Submit::named("order:7")).await?;
//! order.send(&true).await?;
//! let app = App::new().handler(&ORDERS, book).concurrency(8);
//! app.run_until(&client, tokio::signal::ctrl_c()).await?;
//! # Ok(())
//! # }
//! ```
//!
//! | to | use |
//! |---|---|
//! | declare a kind of job | [`Task`] |
//! | submit and search jobs, and limit tenants | [`TaskClient`] |
//! | get a job's result, send it a message, or cancel it | [`TaskHandle`] |
//! | run jobs and schedules, and answer probes | [`App`], [`Schedule`], [`Health`] |
//! | store steps, wait, and spawn children | [`TaskJob`] |
//! | use transactions, locks, progress and idempotency keys | [`JobContext`] |
//! | choose what follows an error | [`Reject`], [`Retry`], [`Postpone`] |

mod app;
mod calls;
mod client;
mod commits;
#[cfg(doctest)]
mod compile_errors;
mod context;
mod cron;
mod delivery;
mod error;
mod format;
mod guard;
mod handle;
mod history;
mod info;
mod job;
mod lease;
mod matching;
mod nulls;
mod options;
mod pages;
mod progress;
mod raw_values;
mod registry;
mod schedules;
mod signals;
mod steps;
mod task;
mod tenants;
mod ticker;
mod tracking;
mod transactions;
mod values;
mod worker;

pub use crate::jobs::JobState;
pub use crate::worker::health::Health;
pub use crate::worker::settings::HandlerOptions;
pub use app::App;
pub use client::TaskClient;
pub use context::JobContext;
pub use error::{BoxError, HandlerError, Postpone, Reject, Retry, TaskError};
pub use handle::TaskHandle;
pub use history::{HistoryFilter, JobEntry, JobEvent, JobOutcome};
pub use info::{JobFilter, JobParent, TaskJobInfo};
pub use job::{Child, TaskJob};
pub use options::{Spawn, Submit};
pub use pages::Pages;
pub use schedules::{Schedule, ScheduleInfo};
pub use task::Task;
pub use tenants::{TenantInfo, TenantSettings};
pub use worker::TaskWorker;
