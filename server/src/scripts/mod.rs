//! Lua scripts: EVAL, EVALSHA and SCRIPT.
//!
//! The engine knows no scripts. The node of the client runs a script in three steps:
//! 1. It reads the keys of the script, with their versions and their deadlines.
//! 2. It runs the script on a copy of these keys (`key_copy.rs`, `interpreter.rs`). This collects
//!    the commands that change something.
//! 3. It sends these commands as one transaction, like EXEC after WATCH. If one of the keys has
//!    changed since step 1, nothing happens, and the node begins again.
//!
//! All scripts of a node run on one thread (`thread.rs`), so that they do not delay other commands.
//!
//! Invariants:
//! - A script takes effect as a whole or not at all, and a script that ends in an error changes
//!   nothing. No other client sees an intermediate state.
//! - While a script runs, its connection decodes no further request. So the commands of a
//!   connection take effect in order.
//!
//! Subtlety: a script may use keys that are not in its list of keys. It then begins again with a
//! copy that contains them too. It gets the same time and the same random numbers again, because
//! the names of these keys may depend on them.

mod interpreter;
mod json;
mod key_copy;
mod library;
mod order;
mod random;
mod reply;
mod run;
mod source;
mod thread;
mod values;
mod work_limit;

pub use order::ScriptOrder;
pub use run::{Evaluation, ScriptRun, ScriptStep};
pub use thread::{Job, ScriptThread};
