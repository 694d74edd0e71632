//! Answers the commands that only read, and computes figures for metrics and logs.
//!
//! | file | purpose |
//! |---|---|
//! | `topics.rs` | QINFO, QLIST, QLEASES and PEEK |
//! | `jobs.rs` | QGET, and the option FULL of FETCH, SUB and NACK |
//! | `job_search.rs` | PEEK with CURSOR |
//! | `history.rs` | QFIND and QHISTORY |
//! | `workers.rs` | QWORKERS |
//! | `steps.rs` | QSTEPS and QWAIT |
//! | `holds.rs` | what a job or a tenant waits for; QTENANTS |
//! | `ages.rs`, `statistics.rs` | how long messages have waited; QSTATS and metrics |
//! | `inventory.rs` | a list of all contents, for the simulator |

mod ages;
mod history;
mod holds;
mod inventory;
mod job_search;
pub(crate) mod jobs;
mod statistics;
pub(crate) mod steps;
mod topics;
mod workers;
