//! Measures how long a cluster accepts no writes after its leader was killed.
//!
//! Many clients are connected to the surviving nodes. Together they start a write every few
//! milliseconds, even if earlier writes have no reply yet. The measured time begins when the leader
//! is killed. It ends with the first successful write that was started after that.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use rustix::process::{Pid, Signal, kill_process};
use tokio::sync::mpsc;
use tokio::task::LocalSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use crate::clock::now_ns;
use crate::quorate::Quorate;
use crate::runtime::new_runtime;
use crate::system_launcher::Running;
use crate::system_under_test::{Disconnected, LockMode, Outcome, Session, Target};

/// The number of clients, which are spread over the surviving nodes. With so many, writes keep
/// starting even if each of them waits for `WRITE_TIMEOUT`.
const CLIENTS: u32 = 200;
/// The clients start their writes in turn: this is the time from the start of one write to the
/// start of the next.
const STEP: Duration = Duration::from_millis(5);
/// The time after which a client stops waiting for a reply and opens a new connection.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);
/// The time for which the clients write before the leader is killed. It is long enough for each
/// client to write at least once.
const BEFORE: Duration = Duration::from_millis(1100);
/// The time after which the measurement fails if the cluster accepts no write, both after its start
/// and after its leader was killed.
const SERVES_WITHIN: Duration = Duration::from_secs(60);
/// The pause between two attempts to write to a cluster that is starting.
const RETRY: Duration = Duration::from_millis(20);

/// A cluster whose leader can be found and killed.
pub(crate) trait Cluster: Target {
    /// Returns the same cluster with only these nodes.
    fn with_servers(&self, servers: Vec<String>) -> Self;

    /// Returns the index of the leader in the list of servers, or `None` if there is no leader yet.
    /// If the leader is not in the list, the result is the length of the list.
    async fn leader(&self) -> Result<Option<usize>, Disconnected>;

    /// Executes a small write, which only succeeds if the cluster has a leader.
    async fn write(session: &mut Self::Session, name: &Bytes) -> Result<Outcome, Disconnected>;
}

impl Cluster for Quorate {
    fn with_servers(&self, servers: Vec<String>) -> Self {
        Quorate::with_servers(self, servers)
    }

    async fn leader(&self) -> Result<Option<usize>, Disconnected> {
        Quorate::leader(self).await
    }

    async fn write(session: &mut Self::Session, name: &Bytes) -> Result<Outcome, Disconnected> {
        // Each call locks the same name again. This succeeds, because the client already owns the
        // lock.
        session.lock(name, LockMode { shared: false, waits: false }).await
    }
}

/// Kills the leader, or freezes it with SIGSTOP. Returns the time until the first write succeeds,
/// in milliseconds.
///
/// # Errors
/// When the cluster accepts no writes, or the leader's process cannot be found. The error says why.
pub(crate) fn measure(cluster: &impl Cluster, running: &Running, freeze: bool) -> Result<f64, String> {
    let runtime = new_runtime()?;
    LocalSet::new().block_on(&runtime, async {
        let leader = wait_until_ready(cluster, &running.servers).await?;
        if leader >= running.servers.len() {
            return Err("the leader is not among --servers: give the addresses of all nodes".to_owned());
        }
        let pid = running.pids.get(leader).and_then(|pid| Pid::from_raw(i32::try_from(*pid).ok()?));
        let pid = pid.ok_or("the leader's process is not known: give --pids in the order of --servers")?;
        let mut survivors = running.servers.clone();
        survivors.remove(leader);
        let (cluster, killed_ns) = (cluster.with_servers(survivors), Rc::new(Cell::new(u64::MAX)));
        let (successes, mut first) = mpsc::unbounded_channel();
        for client in 0..CLIENTS {
            let (cluster, killed_ns) = (cluster.clone(), Rc::clone(&killed_ns));
            tokio::task::spawn_local(write(cluster, client, killed_ns, successes.clone()));
        }
        sleep(BEFORE).await;
        let signal = if freeze { Signal::STOP } else { Signal::KILL };
        killed_ns.set(now_ns());
        kill_process(pid, signal).map_err(|error| format!("cannot signal the leader's process: {error}"))?;
        let success = timeout(SERVES_WITHIN, first.recv()).await;
        if freeze {
            kill_process(pid, Signal::CONT)
                .map_err(|error| format!("cannot continue the leader: {error}"))?;
        }
        let at_ns = success.ok().flatten().ok_or("no write succeeded within a minute")?;
        Ok(Duration::from_nanos(at_ns - killed_ns.get()).as_secs_f64() * 1000.0)
    })
}

/// Waits until a write through each node succeeds. Returns the index of the leader in the list of
/// servers.
pub(crate) async fn wait_until_ready(cluster: &impl Cluster, servers: &[String]) -> Result<usize, String> {
    let mut reason = String::new();
    let ready = async {
        loop {
            match find_leader(cluster, servers).await {
                Ok(leader) => return leader,
                Err(Disconnected(error)) => reason = error,
            }
            sleep(RETRY).await;
        }
    };
    let found = timeout(SERVES_WITHIN, ready).await;
    found.map_err(|_| format!("the cluster does not serve: {reason}"))
}

/// Writes once through each node. Returns the index of the leader in the list of servers, or an
/// error if a write fails.
pub(crate) async fn find_leader<C: Cluster>(cluster: &C, servers: &[String]) -> Result<usize, Disconnected> {
    for (index, server) in servers.iter().enumerate() {
        let mut session = cluster.connect(index).await?;
        let written = C::write(&mut session, &format!("bench:failover:ready:{index}").into()).await?;
        if written != Outcome::Done {
            return Err(Disconnected(format!("{server} does not accept a write: {written:?}")));
        }
    }
    cluster.leader().await?.ok_or_else(|| Disconnected("there is no leader".to_owned()))
}

/// Runs one client. It writes repeatedly until a write succeeds that was started after the kill,
/// and then reports the time of this success.
async fn write<C: Cluster>(
    cluster: C,
    client: u32,
    killed_ns: Rc<Cell<u64>>,
    successes: mpsc::UnboundedSender<u64>,
) {
    sleep(STEP * client).await;
    let mut turns = interval(STEP * CLIENTS);
    turns.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let (name, mut session) = (Bytes::from(format!("bench:failover:{client}")), None);
    loop {
        turns.tick().await;
        let start_ns = now_ns();
        let attempt = async {
            let session = match &mut session {
                Some(session) => session,
                None => session.insert(cluster.connect(client as usize).await?),
            };
            C::write(session, &name).await
        };
        match timeout(WRITE_TIMEOUT, attempt).await {
            Ok(Ok(Outcome::Done)) if start_ns > killed_ns.get() => {
                // The receiver uses only the first success and then stops listening. So an error
                // here is normal.
                let _ = successes.send(now_ns());
                return;
            }
            Ok(Ok(_)) => {}
            Ok(Err(_)) | Err(_) => session = None,
        }
    }
}
