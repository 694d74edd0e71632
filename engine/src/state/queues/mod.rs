//! Queues that deliver each message at least once to every consumer group, to one consumer at a
//! time, until it is acknowledged.
//!
//! Each folder imports only those below it:
//!
//! | folder | purpose |
//! |---|---|
//! | `commands/` | `Queues`, which holds the parts, and the commands that change several of them |
//! | `views/` | `View`, which reads several parts and can change none: checks and replies |
//! | `parts/` | the state; each part has private fields, and knows no other part |
//! | `types/` | the keys and values that several parts use |
//!
//! Rust shows a private field to the modules below its struct. So `Queues` is defined in
//! `commands/` and not here, where the parts could reach its fields.
//!
//! docs/internals/architecture.md follows one job through these files.

mod commands;
mod parts;
mod types;
mod views;

pub use commands::Queues;
pub(crate) use parts::job_changes::JobChange;
pub use parts::messages::{ChunkPlace, FileNumber, FileSlice, MappedChunk, MessageStore, blank_deleted};
pub(crate) use views::begun_jobs::{BegunJob, FAVORED_MAX, JobActivity, UNDER_WAY_MAX};
pub(crate) use views::checks::plan::{FetchBudget, QueuePlan};
pub(crate) use views::checks::references::References;
pub(crate) use views::events::EVENT_MEMORY_BYTES;
pub(crate) use views::history_growth::GrowingHistory;
pub(crate) use views::jobs::JobAction;
pub(crate) use views::read_forecast::ReadForecast;
pub(crate) use views::usage::HASHED_ID;
