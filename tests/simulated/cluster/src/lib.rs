//! A cluster in one thread: the server's connections, caches, scripts and engines, with a simulated
//! clock, network and disks. Each run gives the same result.
//!
//! Only the links between nodes take time. The cluster has no sockets, no TLS, no handshake between
//! nodes, no admin port and no memory limit of a process.

mod clients;
mod cluster;
mod engine_tests;
mod faults;
mod network;
mod node;
mod setup;

pub use clients::Client;
pub use cluster::ThreadCluster;
pub use setup::Setup;
