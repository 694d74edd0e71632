//! Internal library of the program `quorate-server`: sockets, files and threads around the engine.
//!
//! The engine (`quorate_engine`) performs no I/O itself. Any release may change this API. Programs
//! use `quorate-client`.

pub mod access;
pub mod admin_port;
pub mod cache;
pub mod client;
pub mod config;
pub mod handoff;
pub mod memory;
pub mod metrics;
pub mod node;
pub mod os;
pub mod peers;
pub mod scripts;
pub mod security;
pub mod shared_engine;
pub mod shared_state;
pub mod statistics;
pub mod storage;
pub mod subcommands;
mod tls;
