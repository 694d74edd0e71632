//! Tests that load a cluster fully, and expect that it keeps its leaders and sessions.
//!
//! A node that gets no processor for an election timeout is rightly replaced. So these tests need
//! the machine for themselves: run them with `--test-threads 1`, as `.ci/run full-load` does.

mod elections;
mod large_values;
mod node_sessions;
