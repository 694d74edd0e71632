//! The settings of a client.

use std::time::Duration;

/// Time limits of a client.
#[derive(Debug, Clone)]
pub struct Options {
    /// Time limit of a call. If the command itself may wait (LOCK with a wait, FETCH with a block),
    /// then this waiting time is added to the limit. `None`: no limit, also while no node can be
    /// reached. Default: 30 s.
    pub timeout: Option<Duration>,
    /// How long a call outlasts an outage: how long the client retries a command that the cluster
    /// cannot serve, or looks for a node after it has lost one. With 0, the client returns a
    /// refusal at once, but still takes `silence` to reconnect. The calls of a job's handler wait
    /// for a node until `timeout`. Default: 5 s, which is longer than an election.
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
