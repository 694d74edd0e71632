//! The queues between the engine and the tasks of connections, and what they carry.

pub mod engine_queue;
pub(crate) mod inner_connection;
pub mod output_queue;
pub mod script_action;
pub(crate) mod wake_queue;
