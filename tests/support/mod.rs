//! The code that the suites, the measurements and the recorder share.
//!
//! - `real_cluster`: clusters of `quorate-server` processes, and clients for them.
//! - `network_namespaces`: networks whose links can be cut.
//! - `small_disk`: disks that tests can fill.
//! - `file_corruption`: damaged data directories.
//! - `raw_connection`: client connections on which a test sends arbitrary bytes.
//! - `metrics`: reads the metrics of a node.
//! - `loom_cache`: the server's read cache, compiled for the loom model checker.
//! - `documented_examples`: code blocks of the documentation.
//! - `external_programs`: programs that a machine may lack, such as redis-cli.
//! - `releases`: the recorded files and the programs of earlier releases.

pub mod documented_examples;
pub mod external_programs;
pub mod file_corruption;
#[cfg(not(test))]
pub mod loom_cache;
pub mod metrics;
pub mod network_namespaces;
pub mod raw_connection;
pub mod real_cluster;
pub mod releases;
pub mod small_disk;
