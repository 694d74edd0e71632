//! The code that the tests and the tools share.
//!
//! What nearly every test needs is exported here. The public modules serve particular subjects.

pub mod added_users;
pub mod browser;
pub mod cgroup;
pub mod command_forms;
pub mod documented_examples;
pub mod external_programs;
pub mod file_corruption;
mod inline_client;
pub mod jobs_with_history;
pub mod loop_disk;
pub mod metrics;
pub mod network_namespaces;
pub mod own_certificate;
mod ports;
mod process;
mod programs;
pub mod prometheus;
pub mod raw_connection;
mod real_cluster;
pub mod releases;
pub mod resp;
pub mod rng;
mod scratch;
pub mod secret;
pub mod small_disk;
pub mod tls;
pub mod users;
mod wait;

pub use inline_client::Client;
pub use ports::{free_ports, next_ports};
pub use process::{RunOutput, cpu_ms, main_thread_read_bytes, memory_bytes, run};
pub use programs::{bench_client, binary, cli, repository};
pub use real_cluster::{Cluster, Place, is_unavailable, quorate, quorate_command};
pub use scratch::Scratch;
pub use wait::{micros, millis, poll};
