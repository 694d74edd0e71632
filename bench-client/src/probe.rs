//! The probe finds the longest pause of the servers: it sends PING to each of them, on connections
//! of its own.
//!
//! It has a thread of its own, so that the work of the load generator does not count as a pause.

use std::ops::Range;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::client::LAST_OPERATIONS;
use crate::clock::now_ns;
use crate::connection::OwnConnection;
use crate::encoding::Verb;
use crate::interrupt::unless_interrupted;
use crate::recorder::Run;
use crate::runtime::new_runtime;
use crate::system_under_test::{Disconnected, RespServers};

/// The time from a reply to the next PING. The runtime rounds it up by less than 1 ms.
const PING_PAUSE: Duration = Duration::from_millis(1);

/// A probe that is connected, and has not started.
pub(crate) struct Probe {
    runtime: Runtime,
    connections: Vec<OwnConnection>,
}

/// For each server: the longest wait for a reply, and the reason if the probe ended early.
type Waits = Vec<(u64, Option<String>)>;

pub(crate) struct RunningProbe(JoinHandle<Result<Waits, String>>);

impl Probe {
    pub(crate) fn connect(servers: &RespServers) -> Result<Self, String> {
        let runtime = new_runtime()?;
        let connect = |number| {
            runtime.block_on(OwnConnection::open_resp(servers, number)).map_err(|Disconnected(reason)| reason)
        };
        let connections = (0..servers.addresses.len()).map(connect).collect::<Result<_, _>>()?;
        Ok(Self { runtime, connections })
    }

    /// Measures the PINGs that overlap `time_ns`.
    pub(crate) fn start(self, time_ns: Range<u64>) -> RunningProbe {
        let Self { runtime, connections } = self;
        let all = async move {
            let pings = connections.into_iter().map(|connection| ping(connection, time_ns.clone()));
            Ok(pings.collect::<JoinSet<_>>().join_all().await)
        };
        RunningProbe(thread::spawn(move || runtime.block_on(unless_interrupted(all))))
    }
}

impl RunningProbe {
    /// Waits for the last replies, and adds the result to `run`.
    pub(crate) fn finish(self, run: &mut Run) -> Result<(), String> {
        for (longest_ns, failure) in self.0.join().map_err(|_| "the probe has failed".to_owned())?? {
            run.longest_ping_ns = run.longest_ping_ns.max(Some(longest_ns));
            if let Some(reason) = failure {
                run.counts.add_errors(&format!("PROBE {reason}"), 1);
            }
        }
        Ok(())
    }
}

async fn ping(mut connection: OwnConnection, time_ns: Range<u64>) -> (u64, Option<String>) {
    let mut longest_ns = 0;
    loop {
        let start_ns = now_ns();
        let limit = Duration::from_nanos(time_ns.end.saturating_sub(start_ns)) + LAST_OPERATIONS;
        connection.push(Verb("PING", 0), &[]);
        let failure = match timeout(limit, connection.first_refusal()).await {
            Ok(Ok(refusal)) => refusal,
            Ok(Err(Disconnected(reason))) => Some(reason),
            Err(_) => Some("a PING has no reply".to_owned()),
        };
        let end_ns = now_ns();
        if end_ns >= time_ns.start {
            longest_ns = longest_ns.max(end_ns - start_ns);
        }
        if failure.is_some() || end_ns >= time_ns.end {
            return (longest_ns, failure);
        }
        sleep(PING_PAUSE).await;
    }
}
