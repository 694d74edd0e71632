//! Parses requests into commands, and describes the commands.
//!
//! `table.rs` is the table of all commands. The parser, the replies to HELP and COMMAND, and
//! the manual (`docs.rs`) use this table. Binary frames may name a command by its number in
//! the table.
//!
//! Invariant: an unknown or unsupported command or option causes an error. It is never ignored.

// A parser without a row in the table would never run.
#![deny(dead_code)]

mod argument_reader;
mod binary_transaction;
mod categories;
mod client_tracking;
mod cluster;
mod connection;
mod docs;
mod hashes;
mod help;
mod history;
mod jobs;
mod keys;
mod lists;
mod live_messages;
mod locks;
mod parsed;
mod queues;
mod rate_limit;
mod redis_names;
mod redis_types;
mod request;
mod scripts;
mod sentinel;
mod steps;
mod table;
mod tenants;
mod times;
mod users;
mod waiting_reads;

pub use argument_reader::{Words, no_such_database};
pub use binary_transaction::ExecArgs;
pub use categories::{CATEGORIES, Verb, category_names};
pub use client_tracking::{Track, Tracks};
pub use docs::{command_count, command_docs, command_info, command_list, markdown};
pub use help::help;
pub use parsed::{
    AclCommand, ClientKill, ClientSwitch, Command, ConnectionCommand, Credentials, Eval, MasterQuery,
    NodeCommand, ScriptCommand, ScriptSource, SentinelCommand, SlowLogCommand, no_database,
};
pub use request::{check_typed, find_request, parse, parse_as};
pub use table::{Family, Flags, Resend, Spec, TABLE, find, find_number};
pub use times::doubtful_deadline;

/// HELLO, INFO and scripts report this version of Redis. Client libraries derive from it which
/// features they can use.
pub const REDIS_VERSION: &str = "7.4.0";

#[cfg(test)]
mod tests;
