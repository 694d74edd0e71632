//! Sends EVAL and the other commands about scripts.
//!
//! Nodes run scripts only for connections with the text protocol. So the client opens a second
//! connection, to the node of its first one.
//!
//! Invariant: a script is sent at most once, because no client session covers it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::reply::{Code, Reply};
use quorate_security::{Login, Target};
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use super::backoff::Backoff;
use super::connection_error::ConnectionError;
use super::connection_state::ConnectionState;
use super::dial::{DialerCache, select_words};
use super::resp_socket::RespSocket;
use crate::error::Error;
use crate::options::Options;

/// The address and the database of a connection.
type Destination = (String, u8);

#[derive(Debug)]
pub(super) struct Scripts {
    target: Target,
    dialers: Arc<DialerCache>,
    /// The connection of the last script. A call takes it out, so that a dropped call leaves no
    /// reply for the next one.
    idle: Mutex<Option<(Destination, RespSocket)>>,
}

impl Scripts {
    pub(super) fn new(target: Target, dialers: Arc<DialerCache>) -> Self {
        Self { target, dialers, idle: Mutex::default() }
    }

    /// Sends one command at a time. `on_send` is called when the command may take effect.
    pub(super) async fn call(
        &self,
        words: &[Bytes],
        state: &ConnectionState,
        options: &Options,
        on_send: impl FnOnce(),
    ) -> Result<Reply, Error> {
        let mut idle = self.idle.lock().await;
        let ((address, database), mut socket) = self.connect(idle.take(), state, options).await?;
        on_send();
        let reply =
            socket.call(words).await.map_err(|error| Error::InDoubt(format!("{address}: {error}")))?;
        *idle = Some(((address, database), socket));
        match reply {
            Reply::Error(failure) if failure.code == Code::InDoubt => Err(Error::InDoubt(failure.text)),
            Reply::Error(failure) => Err(Error::Refused(*failure)),
            reply => Ok(reply),
        }
    }

    /// Returns a connection that has just answered. After a failure, the first connection of the
    /// client may need some time to find another node.
    async fn connect(
        &self,
        mut idle: Option<(Destination, RespSocket)>,
        state: &ConnectionState,
        options: &Options,
    ) -> Result<(Destination, RespSocket), Error> {
        let (mut backoff, deadline) =
            (Backoff::default(), sleep(options.silence.saturating_add(options.retry)));
        tokio::pin!(deadline);
        loop {
            state.ready().await?;
            let destination = (state.address(), state.database());
            let idle = idle.take().filter(|(old, _)| *old == destination).map(|(_, socket)| socket);
            let was_idle = idle.is_some();
            let why = match self.open(idle, &destination, options.silence).await {
                Ok(socket) => return Ok((destination, socket)),
                Err(_) if was_idle => continue,
                Err(ConnectionError::Login(failure)) if !failure.code.never_proposed() => {
                    return Err(Error::Refused(failure));
                }
                Err(error) => error,
            };
            tokio::select! {
                biased;
                () = &mut deadline => return Err(Error::Unreachable(format!("{}: {why}", destination.0))),
                () = sleep(backoff.next()) => {}
            }
        }
    }

    /// Checks the idle connection, or opens a new one and logs in.
    async fn open(
        &self,
        idle: Option<RespSocket>,
        &(ref address, database): &Destination,
        limit: Duration,
    ) -> Result<RespSocket, ConnectionError> {
        let open = async {
            let must_select = idle.is_none() && database > 0;
            let mut greeting = vec![Bytes::from("PING")];
            let mut socket = if let Some(socket) = idle {
                socket
            } else {
                let dialer = self.dialers.refresh(&self.target).await.map_err(std::io::Error::other)?;
                if let Some(Login { user, password }) = dialer.login().cloned() {
                    greeting = vec!["AUTH".into(), user.into(), password.into()];
                }
                RespSocket::new(dialer.dial(address).await?)
            };
            match socket.call(&greeting).await? {
                Reply::Error(mut failure) => {
                    // Callers know a wrong password by the code that frames have for it.
                    if let Some(text) = failure.text.strip_prefix("WRONGPASS ") {
                        (failure.code, failure.text) = (Code::NoAuth, text.to_owned());
                    }
                    Err(ConnectionError::Login(*failure))
                }
                _ if must_select => match socket.call(&select_words(database)).await? {
                    Reply::Error(failure) => Err(ConnectionError::Login(*failure)),
                    _ => Ok(socket),
                },
                _ => Ok(socket),
            }
        };
        timeout(limit, open).await.unwrap_or_else(|_| Err(ConnectionError::late()))
    }

    pub(super) fn close(&self) {
        // A running call drops the connection itself.
        if let Ok(mut idle) = self.idle.try_lock() {
            *idle = None;
        }
    }
}
