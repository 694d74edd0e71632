//! Internal crate of Quorate: answers the questions of operators, for the status page and the
//! command line alike. Any release may change this API.
//!
//! Each answer comes from ordinary reads, which a `Reader` sends with the rights of its user.
//!
//! Invariant: an answer that needs many reads has a limit, and says if it has stopped early.
#![warn(missing_docs)]

mod dead_letters;
mod ended_job;
mod entries;
mod events;
mod job_output;
mod job_scope;
mod lists;
mod printable;
pub mod problems;
mod reader;
mod reasons;
mod retry_plan;
mod search;
mod search_progress;
mod topic_list;
mod workers;

pub use dead_letters::{DeadLetterCounts, count_by_tenant};
pub use ended_job::{final_outcome, present_entries};
pub use entries::{entry_name, entry_time_ms};
pub use events::{HistorySetting, JobEvents, events_of_job, turn_on_history};
pub use job_output::{JobOutput, JobValue, result_in_event};
pub use job_scope::{ChildCounts, JobChange, JobScope, Target};
pub use lists::{List, ListReader, Scope, Topics, readable_from};
pub use printable::{push_byte_escapes, readable_error, shown_characters, with_byte_escapes};
pub use reader::Reader;
pub use reasons::{ReasonCounts, first_line, has_reason, literal_part};
pub use retry_plan::{ChildAfterRetry, FailedChild, RetryPlan, plan_retry};
pub use search::{Found, Hit, NOT_IN_HISTORY, STATES, Search, SearchCursor, shown_as};
pub use topic_list::as_pattern;
pub use workers::{LeasedJob, LockUser, Worker, Workers, awaited_lock};
