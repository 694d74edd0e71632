//! Client connections.
//!
//! `Connection` serves one client, and never waits. `socket_task` drives it in the program, and
//! `simulated` in tests. It moves requests and replies between these parts:
//!
//! | part | job |
//! |---|---|
//! | `Stream` | reads and writes bytes: a `Socket` with or without TLS, or `Buffers` |
//! | `RequestReader` | divides the input into requests |
//! | `TextSession`, `BinarySession` | interpret requests and encode replies |
//! | `Login` | knows the user, and parses requests with the rights of this user |
//! | `Pipeline` | holds the unanswered requests, and sends them to the engine |
//! | `Refusals` | finds the requests that must fail with an earlier one |
//! | `GetBatch` | reads the keys of many pipelined GETs with one request |
//! | `ConnectionMemory` | decides what happens when the memory for clients is full |
//! | `TimeSlice` | pauses a long pipeline for other clients |
//! | `Meter` | counts and times the commands |

mod acl_commands;
mod binary_session;
mod blocks;
mod cached_reads;
mod call;
mod config_commands;
mod connection;
mod default_group;
mod get_batch;
mod hidden_errors;
mod info;
pub mod io_threads;
mod keyspace_events;
pub mod listener;
mod local_commands;
mod login;
mod memory;
mod meter;
mod new_connection;
mod node_handle;
mod pipeline;
mod pipeline_order;
mod refusals;
pub mod registry;
mod request_reader;
mod sentinel_commands;
mod session;
pub mod simulated;
mod socket;
mod socket_task;
mod stream;
mod subscriber_check;
mod switches;
mod text_session;
mod time_slice;
mod tls_acceptor;
mod transaction;
mod unix_times;
