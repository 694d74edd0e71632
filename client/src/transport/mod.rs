//! Carries requests to the cluster, and replies and pushes back. The typed API is built on it.
//!
//! A request passes these layers, each of which knows only those below it:
//!
//! 1. `multi_shard_writes` splits a write by shard.
//! 2. `retries` applies the time limit, and repeats the request after an error if that is safe.
//!    Each attempt needs one of the `places`.
//! 3. `multiplexer` keeps it pending until its reply arrives, also across reconnects.
//!
//! One background task runs the `connection`. It writes the frames of the multiplexer, returns
//! replies to it, and passes pushes to the `subscribers`. `dial` opens its sockets and logs in,
//! and `liveness` says when to leave a node. `leader_search` and `leader_watch` lead it to the
//! leader, if the URL asks for that.
//!
//! `scripts` bypass these layers, on a connection of their own.

mod backoff;
mod brake;
mod connection;
mod connection_error;
mod connection_state;
mod dial;
mod frame_input;
mod inbox;
mod leader_search;
mod leader_watch;
mod liveness;
mod lost_locks;
mod multi_shard_writes;
mod multiplexer;
mod pending_requests;
mod per_shard;
mod places;
mod removals;
mod request;
mod resp_socket;
mod retries;
mod scripts;
mod shard_session;
mod subscribers;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_protocol::id::ShardId;
use quorate_protocol::reply::{Code, Reply};
use quorate_security::{Dialer, Target};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::error::Error;
use crate::options::Options;
pub(crate) use backoff::{Backoff, with_jitter};
use brake::Brake;
use connection::Connection;
pub(crate) use connection_error::ConnectionError;
use connection_state::ConnectionState;
pub(crate) use dial::{DialerCache, Socket, clean_address};
pub(crate) use inbox::Inbox;
pub(crate) use multi_shard_writes::first_shard;
use multiplexer::Multiplexer;
use per_shard::PerShard;
pub(crate) use places::CONCURRENT_CALLS_MAX;
pub(crate) use request::{Request, RetryPolicy};
use retries::Retrier;
use scripts::Scripts;
use subscribers::Subscribers;
pub(crate) use subscribers::{Registration, Source};

/// The time limit of each step at the end of a client: the clean-ups, and SESSION CLOSE.
const CLOSING_STEP_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause before work that outlasts outages repeats a failed call.
const OUTAGE_PAUSE: Duration = Duration::from_millis(200);

/// What all clones of a `Client` share with the background task of their connection.
#[derive(Debug)]
pub(crate) struct Transport {
    pub(crate) options: Options,
    pub(crate) state: ConnectionState,
    pub(crate) subscribers: Subscribers,
    /// The names of the running workers and apps in QSERVE.
    pub(crate) run_names: Mutex<BTreeSet<Bytes>>,
    /// For the waiting requests of all connections of a client.
    pub(crate) brake: Arc<Brake>,
    route: Route,
    retrier: Retrier,
    multiplexer: Multiplexer,
    scripts: Scripts,
    runtime: Handle,
    clean_ups: TaskTracker,
    shutting_down: CancellationToken,
    closed: CancellationToken,
    disconnected: CancellationToken,
}

/// How to reach the nodes.
#[derive(Debug, Clone)]
struct Route {
    target: Target,
    dialers: Arc<DialerCache>,
    first_dialer: Dialer,
}

impl Transport {
    /// Starts the background task, which runs until `close` is called.
    pub(crate) async fn start(
        target: Target,
        dialers: Arc<DialerCache>,
        options: Options,
    ) -> Result<Arc<Self>, Error> {
        let dialer = dialers.refresh(&target).await?;
        let route = Route { target, dialers, first_dialer: dialer.clone() };
        let transport = Self::new(route, options, Handle::current(), Arc::default());
        tokio::spawn(Arc::clone(&transport).run(dialer));
        Ok(transport)
    }

    /// Starts an independent transport to the same cluster.
    pub(crate) fn start_another(&self) -> Arc<Self> {
        let transport = Self::new(
            self.route.clone(),
            self.options.clone(),
            self.runtime.clone(),
            Arc::clone(&self.brake),
        );
        // A write that comes before the connection must already choose the right session.
        transport.multiplexer.set_shards(self.shards());
        let running = Arc::clone(&transport);
        self.runtime.spawn(async move {
            let Route { target, dialers, first_dialer } = &running.route;
            let dialer = dialers.refresh(target).await.unwrap_or_else(|_| first_dialer.clone());
            running.run(dialer).await;
        });
        transport
    }

    fn new(route: Route, options: Options, runtime: Handle, brake: Arc<Brake>) -> Arc<Self> {
        let clean_ups = TaskTracker::new();
        // A closed tracker still accepts tasks, and its `wait` returns whenever none is left.
        clean_ups.close();
        Arc::new(Self {
            retrier: Retrier::new(&options, Arc::clone(&brake)),
            brake,
            multiplexer: Multiplexer::new(options.retry),
            options,
            state: ConnectionState::new(route.target.database),
            subscribers: Subscribers::default(),
            run_names: Mutex::default(),
            scripts: Scripts::new(route.target.clone(), Arc::clone(&route.dialers)),
            route,
            runtime,
            clean_ups,
            shutting_down: CancellationToken::new(),
            closed: CancellationToken::new(),
            disconnected: CancellationToken::new(),
        })
    }

    async fn run(self: Arc<Self>, dialer: Dialer) {
        let _disconnected = self.disconnected.clone().drop_guard();
        let connection =
            Connection::new(&self.multiplexer, &self.subscribers, &self.state, self.options.silence);
        let closing = async {
            self.closed.cancelled().await;
            let _ = timeout(CLOSING_STEP_TIMEOUT, self.multiplexer.sessions_closed()).await;
        };
        tokio::select! {
            () = closing => {}
            () = connection.run(&self.route.target, &self.route.dialers, dialer) => {}
        }
    }

    /// Returns whether both reach the same nodes.
    pub(crate) fn has_cluster_of(&self, other: &Self) -> bool {
        self.route.target.addresses.iter().any(|address| other.route.target.addresses.contains(address))
    }

    /// Returns the number of shards of the cluster.
    pub(crate) fn shards(&self) -> u16 {
        self.multiplexer.shards()
    }

    /// Sends a request, and returns its final result. An error reply becomes an `Error`.
    pub(crate) async fn send(&self, request: Request) -> Result<Reply, Error> {
        let send = |request| self.retrier.send(&self.multiplexer, request);
        let shards = self.shards();
        if shards == 1 || request.retry_policy != RetryPolicy::InSession {
            return send(request).await;
        }
        let mut parts = multi_shard_writes::split(request, shards);
        if parts.len() == 1 {
            return send(parts.remove(0)).await;
        }
        let mut running = PerShard::new();
        for part in parts {
            running.add(part.shard, send(part));
        }
        let mut results = Vec::new();
        while !running.is_empty() {
            results.push(running.next().await);
        }
        multi_shard_writes::combine(results)
    }

    /// Queues a request now, which gets one attempt without a time limit, also if the future is
    /// dropped. An error reply becomes an `Error`.
    pub(crate) fn send_once(&self, request: Request) -> impl Future<Output = Result<Reply, Error>> + use<> {
        let reply = self.multiplexer.queue_once(request);
        async move {
            match reply.await? {
                Reply::Error(failure) => Err(Error::Refused(*failure)),
                reply => Ok(reply),
            }
        }
    }

    /// Completes when a write must wait for the oldest request of its session, from this call on.
    pub(crate) fn session_window_full(&self) -> impl Future<Output = ()> {
        self.multiplexer.window_full.notified()
    }

    /// Waits while the writes to a topic are held back for their session. Requests without a
    /// session overtake them meanwhile.
    pub(crate) async fn wait_for_session(&self, topic: &[u8]) {
        self.multiplexer.wait_for_session(quorate_protocol::op::shard_of_topic(topic, self.shards())).await;
    }

    /// Changes the database of this connection and of all later ones.
    pub(crate) async fn select(&self, database: u8) -> Result<(), Error> {
        self.state.set_database(database);
        self.send(Request::of_words(dial::select_words(database), RetryPolicy::Read)).await.map(drop)
    }

    /// Sends a command about scripts, and returns its reply. An error reply becomes an `Error`.
    pub(crate) async fn send_script(&self, words: &[Bytes], may_write: bool) -> Result<Reply, Error> {
        let mut may_have_effect = false;
        let call = self.scripts.call(words, &self.state, &self.options, || may_have_effect = may_write);
        let error = tokio::select! {
            biased;
            () = self.closed.cancelled() => Error::Closed,
            result = self.in_time(call) => match result.flatten() {
                Err(Error::Timeout) => Error::Timeout,
                Err(Error::InDoubt(why)) if !may_write => Error::Lost(why),
                Err(error) if error.code() == Some(Code::ClusterDown) => {
                    self.multiplexer.note_cluster_down();
                    error
                }
                result => return result,
            },
        };
        Err(match error {
            Error::Closed if may_have_effect => {
                Error::InDoubt("the client was closed in the meantime".to_owned())
            }
            Error::Timeout if may_have_effect => Error::InDoubt("no reply arrived in time".to_owned()),
            error => error,
        })
    }

    /// Gives work that is no request the time limits of one.
    pub(crate) async fn in_time<T>(&self, work: impl Future<Output = T>) -> Result<T, Error> {
        tokio::select! {
            biased;
            output = work => Ok(output),
            () = self.retrier.time_limit(&self.multiplexer, ShardId(0), Duration::ZERO, false) => Err(Error::Timeout),
        }
    }

    /// For work that outlasts outages: pauses after an error that may pass by itself, and returns
    /// any other error. The failed call must be safe to repeat.
    pub(crate) async fn outlast(&self, error: Error) -> Result<(), Error> {
        if !is_temporary(&error) {
            return Err(error);
        }
        if error.code() == Some(Code::ClusterDown) {
            // The node alone may be cut off. If it cannot resume the session, the client checks it.
            self.multiplexer.suspend_session(ShardId(0));
        }
        tokio::time::sleep(with_jitter(OUTAGE_PAUSE)).await;
        Ok(())
    }

    /// Runs the work that a dropped value leaves, such as an UNLOCK. Any thread may call this.
    pub(crate) fn clean_up(&self, work: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        self.clean_ups.spawn_on(work, &self.runtime)
    }

    /// Like `clean_up`, but a shutdown does not wait for it.
    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.runtime.spawn(work);
    }

    /// Runs `work` until the client shuts down.
    pub(crate) async fn until_shutdown<T>(
        &self,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        self.shutting_down.run_until_cancelled(work).await.unwrap_or(Err(Error::Closed))
    }

    /// Makes `end_work` wait for a value that will call `clean_up`. An aborted task drops its
    /// values only later. The value must end when `shutting_down` completes.
    pub(crate) fn announce_clean_up(&self) -> TaskTrackerToken {
        self.clean_ups.token()
    }

    pub(crate) async fn shutting_down(&self) {
        self.shutting_down.cancelled().await;
    }

    /// Tells locks, candidates and workers to end, and waits for their clean-ups, but not for long.
    pub(crate) async fn end_work(&self) {
        self.shutting_down.cancel();
        let _ = timeout(CLOSING_STEP_TIMEOUT, self.clean_ups.wait()).await;
    }

    /// Fails all calls and subscriptions. The connection ends when the sessions are closed.
    pub(crate) fn close(&self) {
        self.multiplexer.close();
        self.subscribers.close();
        self.retrier.close();
        self.scripts.close();
        self.closed.cancel();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.is_cancelled()
    }

    /// After `close`, waits until the connection has ended.
    pub(crate) async fn disconnected(&self) {
        self.disconnected.cancelled().await;
    }
}

/// Returns whether an outage or an overload explains the error. Other errors need a person.
pub(crate) fn is_temporary(error: &Error) -> bool {
    error.is_retryable() || matches!(error, Error::Timeout | Error::Lost(_) | Error::InDoubt(_))
}
