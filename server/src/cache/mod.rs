//! The cache of a node, from which client connections read without the engine, and the table of the
//! keys that clients cache themselves (CLIENT TRACKING).

pub mod client_tracking;
pub mod read_cache;
pub mod script_reads;
mod sync_primitives;
