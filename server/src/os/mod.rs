//! Services that the operating system may refuse: output, threads, open files, socket options,
//! signals, and reports to systemd. `platform` has the calls that only Linux offers.
//!
//! Invariant: no refusal causes a panic. A node that serves continues without the service, or waits
//! for it. A node that starts ends with one line that says what to do.

pub mod clock;
pub mod connection_limit;
pub(crate) mod log_keys;
pub mod log_limit;
pub mod open_files;
pub mod output;
pub(crate) mod platform;
pub mod signals;
pub mod sockets;
pub mod systemd;
pub mod threads;
