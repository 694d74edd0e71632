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
//!
//! `scripts` bypass these layers, on a connection of their own.

mod backoff;
mod connection;
mod connection_error;
mod connection_state;
mod dial;
mod frame_input;
mod inbox;
mod lost_locks;
mod multi_shard_writes;
mod multiplexer;
mod pending_requests;
mod per_shard;
mod request;
mod resp_socket;
mod retries;
mod scripts;
mod shard_session;
mod subscribers;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::reply::Reply;
use quorate_security::{Dialer, Target};
use tokio_util::sync::CancellationToken;

use crate::error::Error;
use crate::options::Options;
use connection::Connection;
pub(crate) use connection_error::ConnectionError;
use connection_state::ConnectionState;
pub(crate) use dial::{DialerCache, Socket, clean_address};
pub(crate) use inbox::Inbox;
use multiplexer::Multiplexer;
use per_shard::PerShard;
pub(crate) use request::{Request, RetryPolicy, take_opcode};
use retries::Retrier;
use scripts::Scripts;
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
    scripts: Scripts,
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
            scripts: Scripts::new(target.clone(), Arc::clone(&dialers)),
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

    /// Sends a command about scripts, and returns its reply. An error reply becomes an `Error`.
    pub(crate) async fn send_script(&self, words: &[Bytes], may_write: bool) -> Result<Reply, Error> {
        let mut may_have_effect = false;
        let call = self.scripts.call(words, &self.state, &self.options, || may_have_effect = may_write);
        let error = tokio::select! {
            biased;
            () = self.closed.cancelled() => Error::Closed,
            () = tokio::time::sleep(self.options.timeout.unwrap_or(Duration::MAX)) => Error::Timeout,
            result = call => match result {
                Err(Error::InDoubt(why)) if !may_write => Error::Lost(why),
                result => return result,
            },
        };
        Err(match error {
            Error::Closed if may_have_effect => Error::InDoubt("the client was closed meanwhile".to_owned()),
            Error::Timeout if may_have_effect => Error::InDoubt("no reply arrived in time".to_owned()),
            error => error,
        })
    }

    /// Ends the connection. All calls and subscriptions fail.
    pub(crate) fn close(&self) {
        self.multiplexer.close();
        self.subscribers.close();
        self.retrier.close();
        self.scripts.close();
        self.closed.cancel();
    }
}
