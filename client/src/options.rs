//! The settings of a client.

use std::time::Duration;

/// Time limits of a client.
#[derive(Debug, Clone)]
pub struct Options {
    /// Time limit of a call. If the command itself may wait (LOCK with a wait, FETCH with a block),
    /// then this waiting time is added to the limit. `None`: no limit. Default: 30 s.
    pub timeout: Option<Duration>,
    /// How long the client retries a command if the error guarantees that the command had no
    /// effect. With 0, the client returns such an error at once. Default: 5 s, which is longer than
    /// an election.
    pub retry: Duration,
    /// How long a node may send nothing, and how long connecting may take with TLS and the login,
    /// before the client connects to the next node. Default: 3 s.
    pub silence: Duration,
    /// Time limit of [`Client::connect`](crate::Client::connect). Default: 10 s.
    pub connect: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            timeout: Some(Duration::from_secs(30)),
            retry: Duration::from_secs(5),
            silence: Duration::from_secs(3),
            connect: Duration::from_secs(10),
        }
    }
}
