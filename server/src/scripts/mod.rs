//! Lua scripts: EVAL, EVALSHA and SCRIPT.
//!
//! The engine runs no scripts. The node of the client queues them by their first key (`queue.rs`),
//! and runs the waiting scripts of a key as one batch (`runner.rs`):
//! 1. It reads the keys of all these scripts, with their versions and their deadlines
//!    (`key_reader.rs`).
//! 2. It runs the scripts one after another (`round.rs`), each on a copy of its own keys
//!    (`key_copy.rs`, `interpreter.rs`). This collects the commands that change something.
//! 3. It sends these commands as one transaction, like EXEC after WATCH. If one of the keys has
//!    changed since phase 1, nothing happens, and the scripts begin again. Phase 1 then also
//!    reserves the keys, so that other writes wait for phase 3.
//!
//! Phase 2 runs on one thread for all scripts of a node (`thread.rs`), so that they do not delay
//! other commands. `scheduler.rs` orders all phases without any I/O, and `service.rs` drives it.
//!
//! Invariants:
//! - A script takes effect as a whole or not at all, and a script that ends in an error changes
//!   nothing. No other client sees an intermediate state.
//! - A script sees every write that was complete when it came: it joins a batch before phase 1, or
//!   phase 3 confirms what it has read.
//! - While a script runs, its connection handles no further request. The scripts directly behind it
//!   (its successors) can only run after it in the same transaction. So the commands of a
//!   connection take effect in order.
//!
//! Subtlety: a script may use keys that are not in its list of keys. It then begins again with a
//! copy that contains them too. It gets the same time and the same random numbers again, because
//! the names of these keys may depend on them. The same holds for the fields of a large hash
//! (`hash_parts.rs`).

mod cross_shard;
mod evaluation;
mod hash_parts;
mod interpreter;
mod json;
mod key_copy;
mod key_reader;
mod key_values;
mod library;
mod queue;
mod random;
mod reply;
mod request;
mod round;
mod runner;
mod scheduler;
mod service;
mod source;
mod spare_keys;
mod stack;
mod thread;
mod ticket;
mod values;
mod work_limit;

pub(crate) use cross_shard::warn_of_several_shards;
pub(crate) use evaluation::ScriptClient;
pub(crate) use request::{EvalRequest, ScriptRequest};
pub use service::Scripts;
pub(crate) use ticket::Ticket;
