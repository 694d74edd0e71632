//! Carries requests to the cluster, and replies and pushes back. The typed API is built on it.
//!
//! A request passes these layers, each of which knows only those below it:
//!
//! 1. `multi_shard_writes` splits a write by shard.
//! 2. `retries` applies the time limit, and repeats the request after an error if that is safe.
//! 3. `multiplexer` keeps it pending until its reply arrives, also across reconnects.
//!
//! One background task runs the `connection`. It writes the frames of the multiplexer, returns
//! replies to it, and passes pushes to the `subscribers`. `dial` opens its sockets and logs in.

mod backoff;
mod connection;
mod connection_error;
mod connection_state;
mod dial;
mod inbox;
mod lost_locks;
mod multi_shard_writes;
mod multiplexer;
mod pending_requests;
mod per_shard;
mod request;
mod retries;
mod shard_session;
mod subscribers;

use std::sync::Arc;

use quorate_protocol::reply::Reply;
use quorate_security::{Dialer, Target};
use tokio_util::sync::CancellationToken;

use crate::error::Error;
use crate::options::Options;
use connection::Connection;
pub(crate) use connection_error::ConnectionError;
use connection_state::ConnectionState;
pub(crate) use dial::{DialerCache, Socket};
pub(crate) use inbox::Inbox;
use multiplexer::Multiplexer;
use per_shard::PerShard;
pub(crate) use request::{Request, RetryPolicy, take_opcode};
use retries::Retrier;
use subscribers::Subscribers;
pub(crate) use subscribers::{Registration, Source};

/// What all clones of a `Client` share with the background task of their connection.
#[derive(Debug)]
pub(crate) struct Transport {
    pub(crate) options: Options,
    pub(crate) state: ConnectionState,
    pub(crate) subscribers: Subscribers,
    retrier: Retrier,
    multiplexer: Multiplexer,
    closed: CancellationToken,
}

impl Transport {
    /// Starts the background task, which runs until `close` is called.
    pub(crate) async fn start(
        target: Target,
        dialers: Arc<DialerCache>,
        options: Options,
    ) -> Result<Arc<Self>, Error> {
        let dialer = dialers.refresh(&target).await?;
        let transport = Arc::new(Self {
            retrier: Retrier::new(&options),
            options,
            state: ConnectionState::default(),
            subscribers: Subscribers::default(),
            multiplexer: Multiplexer::new(),
            closed: CancellationToken::new(),
        });
        tokio::spawn(Arc::clone(&transport).run(target, dialers, dialer));
        Ok(transport)
    }

    async fn run(self: Arc<Self>, target: Target, dialers: Arc<DialerCache>, dialer: Dialer) {
        let connection =
            Connection::new(&self.multiplexer, &self.subscribers, &self.state, self.options.silence);
        tokio::select! {
            () = self.closed.cancelled() => {}
            () = connection.run(&target, &dialers, dialer) => {}
        }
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

    /// Ends the connection. All calls and subscriptions fail.
    pub(crate) fn close(&self) {
        self.multiplexer.close();
        self.subscribers.close();
        self.retrier.close();
        self.closed.cancel();
    }
}
