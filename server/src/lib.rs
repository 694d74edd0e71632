//! Internal library of the program `quorate-server`: sockets, files and threads around the engine.
//!
//! The engine (`quorate_engine`) performs no I/O itself. Any release may change this API. Programs
//! use `quorate-client`.

pub mod access;
pub mod admin_port;
mod aliases;
pub mod cache;
pub mod client;
pub mod client_memory;
pub mod clock;
pub mod command_line;
pub mod config;
pub mod connection_limit;
pub mod engine_queue;
pub mod event_loop;
pub mod founding_record;
pub mod histogram;
mod inner_connection;
pub mod io_threads;
pub mod log_limit;
pub mod logins;
pub mod memory;
pub mod metrics;
pub mod node;
pub mod node_description;
pub mod os;
pub mod output_queue;
pub mod peers;
mod refusal_file;
pub mod script_step;
pub mod scripts;
pub mod security;
pub mod shared_state;
pub mod slow_log;
pub mod storage;
pub mod subcommands;
mod tls;
pub mod traffic;
mod wake_queue;
